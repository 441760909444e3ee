// The size of an error, for the limits on messages and log entries.
import type { TaskError } from "../gen/mesh/v1/task.js";

/** The total length of the error's text fields, in characters. */
export function errorLength(error: TaskError | undefined): number {
  if (error === undefined) return 0;
  const { name, message, stack, details } = error;
  let length = name.length + message.length + stack.length + (details?.code.length ?? 0);
  for (const cause of details?.causes ?? []) {
    length += cause.name.length + cause.message.length + cause.code.length;
  }
  return length;
}
