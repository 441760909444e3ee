// The fields of bulk actions that need a mesh version or a particular action.
import { QueueError } from "../errors.js";

/** From this mesh version on, bulk actions order related tasks, pin their selection and cancel descendants. */
export const BULK_SINCE = 4;
const RETRY_AFTER_MS = 1_000;

export const DESCENDANTS_RULE = "applies only to the action cancel: omit it";
export const DEPENDENTS_RULE = "applies only to the action retry: omit it";

export function bulkNotSupported(field: string): QueueError {
  const message = `${field} in this bulk action requires mesh version ${BULK_SINCE}: upgrade and start every node, or omit it`;
  return new QueueError("not_upgraded", message, { field, retryAfterMs: RETRY_AFTER_MS });
}
