// Keeps concurrency keys away from a mesh that predates them. An older node ignores unknown fields, so it
// would run a task without its limits, or apply a bulk action to the tasks of every key.
import { hasKeyLimits, keysNotSupported } from "../../contract/input/concurrency-keys.js";
import type { QueueLimits } from "../../gen/mesh/v1/queue.js";
import type { TaskFilter } from "../../gen/mesh/v1/task_selection.js";
import type { SubmitTaskRequest, SubmitTaskResult } from "../../gen/mesh/v1/task_service.js";
import { problemFrom } from "../transport/status.js";
import type { SendBatch } from "./submission-batcher.js";

interface KeyedRequest {
  readonly filter?: TaskFilter;
  readonly task?: SubmitTaskRequest;
  readonly limits?: QueueLimits;
  readonly dependents?: boolean;
  readonly descendants?: boolean;
}

/** The field of a unary request that needs the mesh version that introduced keys, if any. */
export function keyFieldOf(request: object): string | undefined {
  const { filter, task, limits, dependents, descendants }: KeyedRequest = request;
  if (dependents === true) return "dependents";
  if (descendants === true) return "descendants";
  if (filter?.parent !== undefined) return "parent";
  if (filter?.concurrencyKey !== undefined) return "concurrencyKey";
  if (task?.concurrencyKey !== undefined) return "task.concurrencyKey";
  return hasKeyLimits(limits?.perKey) ? "perKey" : undefined;
}

/** Rejects the keyed items of a batch if the mesh does not support keys, and sends the others. */
export function checkingKeys(send: SendBatch, supportsKeys: () => Promise<boolean>): SendBatch {
  return async (items, sender) => {
    if (items.every(hasNoKey) || (await supportsKeys())) return send(items, sender);
    const value = problemFrom(keysNotSupported("concurrencyKey"));
    const results = items.map((): SubmitTaskResult => ({ outcome: { $case: "refused", value } }));
    const positions = items.flatMap((item, position) => (hasNoKey(item) ? [position] : []));
    if (positions.length === 0) return { results };
    const { results: sent } = await send(items.filter(hasNoKey), sender);
    for (const [index, position] of positions.entries()) {
      const outcome = sent[index]?.outcome;
      results[position] =
        outcome?.$case === "like"
          ? { outcome: { $case: "like", value: positions[outcome.value] ?? position } }
          : { outcome };
    }
    return { results };
  };
}

function hasNoKey(item: SubmitTaskRequest): boolean {
  return item.concurrencyKey === undefined;
}
