// Keeps new fields away from a mesh that predates them. An older node ignores unknown fields, so it would
// run a task without its options, or apply a bulk action to more tasks than the caller selected.
import { BULK_SINCE } from "../../contract/input/bulk-actions.js";
import { hasKeyLimits, KEYS_SINCE } from "../../contract/input/concurrency-keys.js";
import {
  FROM_STEP_SINCE,
  notUpgraded,
  TASK_CONTROL_SINCE,
  TRANSACTIONS_SINCE,
} from "../../contract/input/mesh-versions.js";
import { intervalFieldOf, INTERVALS_SINCE } from "../../contract/input/schedule-rules.js";
import type { UnaryName } from "../../contract/operations.js";
import { hasRetention } from "../../contract/resources/queue.js";
import type { QueueLimits } from "../../gen/mesh/v1/queue.js";
import { KeyScope } from "../../gen/mesh/v1/task.js";
import { TaskAction, type TaskFilter } from "../../gen/mesh/v1/task_selection.js";
import type { LimitQueueRequest } from "../../gen/mesh/v1/queue_service.js";
import type {
  DeadLetterSelection,
  SubmitTaskRequest,
  SubmitTaskResult,
} from "../../gen/mesh/v1/task_service.js";
import { problemFrom } from "../transport/status.js";
import { mergeResults } from "./responses.js";
import type { SendBatch } from "./submission-batcher.js";

export type Requirement = readonly [field: string, version: number];

interface VersionedRequest {
  readonly action?: TaskAction;
  readonly filter?: TaskFilter;
  readonly task?: SubmitTaskRequest;
  readonly limits?: QueueLimits;
  readonly selection?: DeadLetterSelection;
  readonly dependents?: boolean;
  readonly descendants?: boolean;
}

const TASK_CONTROL_CALLS: ReadonlySet<UnaryName> = new Set([
  "editTask",
  "deleteTask",
  "appendTaskLog",
  "readVariables",
  "writeVariables",
]);

/** The field of a unary request that needs the highest mesh version, if any needs one. */
export function requirementOf(name: UnaryName, request: object): Requirement | undefined {
  const { action, filter, task, limits, selection, dependents, descendants }: VersionedRequest =
    request;
  if ("fromStep" in request && request.fromStep !== undefined) return ["fromStep", FROM_STEP_SINCE];
  if (TASK_CONTROL_CALLS.has(name)) return [name, TASK_CONTROL_SINCE];
  if (name === "transact" || name === "queryQueue") return [name, TRANSACTIONS_SINCE];
  if (name === "limitQueue" && (request as LimitQueueRequest).only !== undefined)
    return ["only", TRANSACTIONS_SINCE];
  if (limits?.workerWaitMs) return ["workerWaitMs", TRANSACTIONS_SINCE];
  if (name === "changeTasks" && dependents === true) return ["dependents", TRANSACTIONS_SINCE];
  for (const key of ["waitingFor", "jobId", "finishedFromMs", "finishedToMs"] as const) {
    if (filter?.[key] !== undefined) return [key.replace(/Ms$/, ""), TRANSACTIONS_SINCE];
  }
  if (name === "runSchedule" || name === "syncSchedules") return [name, INTERVALS_SINCE];
  const scheduleField = name === "putSchedule" ? intervalFieldOf(request) : undefined;
  if (scheduleField !== undefined) return [scheduleField, INTERVALS_SINCE];
  if (action === TaskAction.DELETE) return ["action", TASK_CONTROL_SINCE];
  for (const key of ["uniqueKey", "debounceKey", "idempotencyKey"] as const) {
    if (filter?.[key] !== undefined) return [key, TASK_CONTROL_SINCE];
  }
  if (hasRetention(limits?.retention)) return ["retention", TASK_CONTROL_SINCE];
  if (descendants === true)
    return ["descendants", name === "changeTasks" ? BULK_SINCE : KEYS_SINCE];
  if ((selection?.cursor ?? "") !== "") return ["cursor", BULK_SINCE];
  const taskRequirement = task && submissionRequirement(task);
  if (taskRequirement !== undefined) return [`task.${taskRequirement[0]}`, taskRequirement[1]];
  if (dependents === true) return ["dependents", KEYS_SINCE];
  if (filter?.parent !== undefined) return ["parent", KEYS_SINCE];
  if (filter?.concurrencyKey !== undefined) return ["concurrencyKey", KEYS_SINCE];
  return hasKeyLimits(limits?.perKey) ? ["perKey", KEYS_SINCE] : undefined;
}

function submissionRequirement(item: SubmitTaskRequest): Requirement | undefined {
  if (item.debounce !== undefined) return ["debounce", TASK_CONTROL_SINCE];
  if (item.retention !== undefined) return ["retention", TASK_CONTROL_SINCE];
  if (item.matchesFinished === true) return ["matchesFinished", TASK_CONTROL_SINCE];
  if ((item.keyScope ?? KeyScope.MESH) > KeyScope.MESH) return ["keyScope", TASK_CONTROL_SINCE];
  return item.concurrencyKey === undefined ? undefined : ["concurrencyKey", KEYS_SINCE];
}

/** Rejects the items of a batch that the mesh does not support, and sends the others. */
export function withVersionCheck(
  send: SendBatch,
  supports: (version: number) => Promise<boolean>,
): SendBatch {
  return async (items, sender) => {
    const highestVersion = items.reduce(
      (max, item) => Math.max(max, submissionRequirement(item)?.[1] ?? 0),
      0,
    );
    if (highestVersion === 0 || (await supports(highestVersion))) return send(items, sender);
    const supportsKeys = highestVersion > KEYS_SINCE && (await supports(KEYS_SINCE));
    const supported: SubmitTaskRequest[] = [];
    const positions: number[] = [];
    const results = items.map((item, position): SubmitTaskResult => {
      const [field, version] = submissionRequirement(item) ?? [];
      if (
        field !== undefined &&
        version !== undefined &&
        !(supportsKeys && version <= KEYS_SINCE)
      ) {
        return { outcome: { $case: "refused", value: problemFrom(notUpgraded(field, version)) } };
      }
      supported.push(item);
      positions.push(position);
      return { outcome: undefined };
    });
    if (supported.length === 0) return { results };
    const { results: sent } = await send(supported, sender);
    return { results: mergeResults(results, positions, sent) };
  };
}
