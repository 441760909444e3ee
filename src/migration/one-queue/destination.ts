// The mesh's side of an import: stores tasks and schedules, or predicts the result for a dry run.
import { isDeepStrictEqual } from "node:util";
import type { WorkersJson } from "../../contract/resources/cluster.js";
import type { BatchJson, BatchResult, ProblemJson } from "../../contract/resources/responses.js";
import type { ScheduleJson } from "../../contract/resources/schedule.js";
import type { Config } from "../../platform/config/schema.js";
import { submission } from "../../gateway/submissions/submission-schema.js";
import { SCHEDULE_LIMITS, SUBMISSION_LIMITS } from "../../contract/input/request-limits.js";
import {
  type GatewayClient,
  gatewayProblem,
  type JsonObject,
  unreachableError,
  objectOf,
  objectsOf,
  textOf,
} from "../../tooling/gateway-client.js";
import { exitLineOf } from "../../tooling/exit.js";
import { type LeftBehind, leftBehind } from "./bullmq-job.js";
import type { ScheduleDraft } from "./bullmq-scheduler.js";

const BATCH_TIMEOUT_MS = 75_000;
/** A server that rejects a large body may close the connection before its 413 can be read. */
const CLOSED_CODES: readonly unknown[] = ["EPIPE", "ECONNRESET", "UND_ERR_SOCKET"];
/** A shorter body fits in the socket buffers, so its size cannot explain a closed connection. */
const LARGE_BODY_LENGTH = 65_536;
export const TASK_REMOVED_REASON =
  "imported earlier, but the task has been removed and cannot be verified";
export const PAYLOAD_HIDDEN_REASON =
  "already in the mesh, but this token cannot read payloads to verify the copy";

/** "stored" means that the mesh holds an equal copy, so the original can be deleted. */
export type Receipt =
  | { readonly kind: "stored"; readonly createdAtMs: number; readonly startAt?: string | null }
  | LeftBehind;

export interface Destination {
  /** Returns one receipt per task, in order. */
  submit(tasks: readonly JsonObject[]): Promise<readonly Receipt[]>;
  /** Never overwrites an existing schedule. */
  schedule(draft: ScheduleDraft): Promise<Receipt>;
}

export function meshDestination(gateway: GatewayClient): Destination {
  return {
    submit: (tasks) => submit(gateway, tasks),
    async schedule(draft) {
      const known = await checkSchedule(gateway, draft);
      if (known !== undefined) return known;
      const putOptions = { method: "PUT", body: draft.body, accept: [413, 422] } as const;
      const response = await gateway.call<ScheduleJson | ProblemJson>(
        `/schedules/${draft.name}`,
        putOptions,
      );
      return "cron" in response ? stored(response) : rejectionOf(response);
    },
  };
}

/** @param config approximates the mesh's settings, which the gateway does not expose */
export async function dryRunDestination(
  gateway: GatewayClient,
  config: Config,
): Promise<Destination> {
  const workers = objectsOf((await gateway.call<WorkersJson>("/workers")).workers);
  const handledTypes = new Set<unknown>(workers.flatMap(({ types }) => types));
  const predict = (task: JsonObject): Receipt => {
    const { type, runAt } = task;
    const issue = submission.safeParse(task).error?.issues[0];
    if (issue !== undefined) return leftBehind(`${issue.path.join(".")}: ${issue.message}`);
    if (Number(runAt) > Date.now() + SUBMISSION_LIMITS.aheadMs) {
      return leftBehind("runAt must be within ten years");
    }
    if (dataBytes(task) > config.limits.bodyBytes) {
      return leftBehind(`data exceeds limits.bodyBytes (${config.limits.bodyBytes})`);
    }
    if (!config.tasks.acceptUnknownTypes && !handledTypes.has(type)) {
      return leftBehind(`no worker handles type "${textOf(type)}"; start one or pass --type`);
    }
    return { kind: "stored", createdAtMs: Date.now() };
  };
  return {
    submit: (tasks) => Promise.resolve(tasks.map(predict)),
    schedule: async (draft) => (await checkSchedule(gateway, draft)) ?? predict(draft.body.task),
  };
}

/** Returns undefined if the schedule still has to be created. */
async function checkSchedule(
  gateway: GatewayClient,
  { name, body }: ScheduleDraft,
): Promise<Receipt | undefined> {
  if (dataBytes(body.task) > SCHEDULE_LIMITS.dataBytes) {
    return leftBehind(`data exceeds the limit for schedules (${SCHEDULE_LIMITS.dataBytes} bytes)`);
  }
  const existing = await gateway.call<ScheduleJson | ProblemJson>(`/schedules/${name}`, {
    accept: [404],
  });
  if (!("cron" in existing)) return undefined;
  const { task } = existing;
  if (task.payloadHidden === true) return leftBehind(PAYLOAD_HIDDEN_REASON);
  const fields = [
    ...differences({ ...body }, existing, ["cron", "timezone", "everyMs", "endAt"]),
    // These values depend on how far the scheduler has advanced, so only their presence is compared.
    ...(["startAt", "limit"] as const).filter((field) => field in body && existing[field] === null),
    ...differences(body.task, task, Object.keys(body.task)),
  ];
  if (fields.length === 0) return stored(existing);
  return leftBehind(
    `schedule ${name} exists with different ${fields.join(", ")}; delete it to import again`,
  );
}

/** Halves a batch that exceeds a limit of the gateway or a proxy. Idempotency keys make resending safe. */
async function submit(
  gateway: GatewayClient,
  tasks: readonly JsonObject[],
): Promise<readonly Receipt[]> {
  if (tasks.length === 0) return [];
  const results = await postBatch(gateway, JSON.stringify(tasks));
  if (Array.isArray(results))
    return tasks.map((task, at) => receiptOf(task, results[at] ?? { error: {} }));
  if (tasks.length === 1) return [results];
  const half = Math.ceil(tasks.length / 2);
  const first = await submit(gateway, tasks.slice(0, half));
  return [...first, ...(await submit(gateway, tasks.slice(half)))];
}

/** Returns the result of each item, or a rejection that a smaller batch may avoid. */
async function postBatch(
  gateway: GatewayClient,
  body: string,
): Promise<BatchResult[] | LeftBehind> {
  try {
    const response = await gateway.fetch(`${gateway.url}/tasks/batch`, {
      method: "POST",
      headers: { "content-type": "application/json" },
      body,
      signal: AbortSignal.timeout(BATCH_TIMEOUT_MS),
    });
    if (response.ok) return [...objectsOf(((await response.json()) as BatchJson).results)];
    const problem = await gatewayProblem(response);
    if (response.status !== 413 && response.status !== 422) throw problem;
    return leftBehind(`rejected: ${problem.exitLine}`);
  } catch (error) {
    if (exitLineOf(error) !== undefined) throw error;
    const { code } = objectOf(objectOf(error)["cause"]);
    if (body.length < LARGE_BODY_LENGTH || !CLOSED_CODES.includes(code))
      throw unreachableError(gateway.url, error);
    return leftBehind(
      "connection closed during the upload; check limits.batchBodyBytes and any proxy's limit",
    );
  }
}

/** A known idempotency key returns the task of an earlier import, and the job may have changed since then. */
function receiptOf(sent: JsonObject, result: BatchResult): Receipt {
  if (!("task" in result)) return rejectionOf(result.error);
  const { task } = result;
  if (task.payloadHidden === true) return leftBehind(PAYLOAD_HIDDEN_REASON);
  const fields = differences(sent, task, ["type", "data", "queue"]);
  // Retries change the remaining fields once the task has started.
  if (task.attempts === 0) {
    fields.push(...differences(sent, task, ["priority", "maxAttempts"]));
    const earlyMs = Number(sent["runAt"] ?? 0) - Date.parse(textOf(task.runAt));
    const isDelayed = task.status === "scheduled";
    if (earlyMs > 0 || (earlyMs < 0 && isDelayed)) fields.push("runAt");
  }
  if (fields.length === 0) return stored(task);
  return leftBehind(
    `imported earlier with different ${fields.join(", ")}; reconcile the two copies manually`,
  );
}

function differences(sent: JsonObject, actual: JsonObject, fields: readonly string[]): string[] {
  // Compare what was on the wire: JSON.stringify writes -0 as 0.
  const wire = objectOf(JSON.parse(JSON.stringify(sent)));
  return fields.filter((field) => field in wire && !isDeepStrictEqual(wire[field], actual[field]));
}

function dataBytes({ data }: JsonObject): number {
  return Buffer.byteLength(JSON.stringify(data));
}

function stored({
  createdAt,
  startAt = null,
}: {
  createdAt: string;
  startAt?: string | null;
}): Receipt {
  return { kind: "stored", createdAtMs: Date.parse(textOf(createdAt)), startAt };
}

function rejectionOf({ code, detail }: ProblemJson): LeftBehind {
  if (code === "gone") return leftBehind(TASK_REMOVED_REASON);
  return leftBehind(`rejected: ${textOf(detail)}`);
}
