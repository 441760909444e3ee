// The error of a task that has died or will be retried. The task page shows it once, at the top.
import { errorLines } from "../../../contract/error-text.js";
import type { TaskJson } from "../../../contract/resources/task.js";
import { hasStopError } from "../../../contract/presentation.js";
import { StackTrace } from "../../components/stack-trace.js";

/** Attempts and steps keep only the start of a long message, but at least this much. */
const MIN_KEPT_CHARS = 100;

export function LastError({ task }: { readonly task: TaskJson }) {
  const { error, status, history } = task;
  if (error === null || status === "completed") return null;
  // A deadline or a cancellation has no stack trace, and that of an earlier attempt would mislead.
  const stack = history.findLast((attempt) =>
    attempt.error?.includes(error.message.slice(0, MIN_KEPT_CHARS)),
  )?.stack;
  const text = errorLines(error).join("\n");
  return (
    <section class="last-error" aria-label="Error">
      <p class="error-text">{text}</p>
      {hasStopError(task) ? null : <StackTrace stack={stack} shownText={text} />}
    </section>
  );
}

/** Whether `LastError` already shows this error of an attempt or a step. */
export function isLastError({ error, status }: TaskJson, text: string): boolean {
  if (error === null || status === "completed") return false;
  return [error.message, `${error.name}: ${error.message}`].some(
    (shown) =>
      shown === text || (text.length > MIN_KEPT_CHARS && shown.startsWith(text.slice(0, -1))),
  );
}

/** Removes the error that `LastError` shows from the end of an explanation. */
export function withoutLastError(task: TaskJson, message: string): string {
  const quote = [...message.matchAll(/: /g)].find(({ index }) =>
    isLastError(task, message.slice(index + 2)),
  );
  return message.slice(0, quote?.index);
}
