// Decides who may take over an external worker's session. Its ID, made of its name and session, is visible to
// anyone who can see its tasks. Without this check, a caller with fewer queues could take over its stream and
// its running tasks.
import { QueueError } from "../../../contract/errors.js";

/**
 * A new stream must serve at least the queues of the previous one.
 * @param previousQueues the previous stream's queues; empty means all
 * @throws QueueError "forbidden"
 */
export function checkTakeover(
  { queues }: { readonly queues: readonly string[] },
  previousQueues: readonly string[],
): void {
  if (queues.length === 0) return;
  if (previousQueues.length === 0 || previousQueues.some((queue) => !queues.includes(queue)))
    throw foreignSessionError();
}

export function foreignSessionError(): QueueError {
  const message =
    "the session belongs to a worker that also serves other queues: start a new session";
  return new QueueError("forbidden", message, { field: "hello.session" });
}
