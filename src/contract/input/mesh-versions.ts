// The mesh versions that both nodes and their callers check. An older node ignores unknown fields, so a
// caller must not send them before the mesh has reached the version.
import { QueueError } from "../errors.js";

/** From this mesh version on, tasks can be debounced, edited, deleted, found by key and given a retention. */
export const TASK_CONTROL_SINCE = 4;
/** From this mesh version on, batches can be atomic, and transactions and queries are available. */
export const TRANSACTIONS_SINCE = 5;
/** From this mesh version on, a task can be retried from a step. */
export const FROM_STEP_SINCE = 5;

/** A new mesh activates its version within this time. */
const RETRY_AFTER_MS = 1_000;

export function notUpgraded(field: string, version: number): QueueError {
  const message = `${field} requires mesh version ${version}: upgrade and start every node, or omit it`;
  return new QueueError("not_upgraded", message, { field, retryAfterMs: RETRY_AFTER_MS });
}
