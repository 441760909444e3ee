// A task's error as text, and its size.
import type { ErrorJson } from "./resources/task.js";
import type { TaskError } from "../gen/mesh/v1/task.js";

const RELATIONS = { cause: "caused by", context: "while handling", member: "includes" } as const;

/** The message, followed by the codes that it does not mention. */
export function messageWithCodes({ message, code, causes = [] }: ErrorJson): string {
  const codes = new Set([code, ...causes.map((cause) => cause.code)]);
  const missing = [...codes].filter((one) => one !== undefined && !message.includes(one));
  return missing.length === 0 ? message : `${message} [${missing.join(", ")}]`.trimStart();
}

/** The name, the message and the codes. */
export function errorSummary(error: ErrorJson): string {
  const message = messageWithCodes(error);
  return message === "" ? error.name : `${error.name}: ${message}`;
}

/** The error, and then an indented line for each error that it wraps. */
export function errorLines({ causes = [], ...error }: ErrorJson): string[] {
  const lines = causes.map(
    (cause) => `${"  ".repeat(cause.depth)}${RELATIONS[cause.relation]} ${errorSummary(cause)}`,
  );
  return [errorSummary(error), ...lines];
}

// The size of an error, for the limits on messages and log entries.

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
