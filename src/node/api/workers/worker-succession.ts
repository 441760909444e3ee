// Who may go on in the place of an external worker. Its id is its name and its session, which everybody sees who
// sees its tasks: a caller who reaches fewer queues could otherwise take its stream, and with it what it runs.
import { QueueError } from "../../../contract/errors.js";

/**
 * A later stream serves what the one before does, at least.
 * @param before queues of that one; empty: all
 * @throws QueueError "forbidden"
 */
export function requireSuccessor(
  { queues }: { readonly queues: readonly string[] },
  before: readonly string[],
): void {
  if (queues.length === 0) return;
  if (before.length === 0 || before.some((queue) => !queues.includes(queue))) throw notItsOwn();
}

export function notItsOwn(): QueueError {
  const message =
    "the session belongs to a worker that also serves other queues: start a new session";
  return new QueueError("forbidden", message, { field: "hello.session" });
}
