// What the CLI and the dashboard show before a retry.
import type { StepPageJson } from "./resources/step.js";
import type { TaskJson } from "./resources/task.js";

export const COMPENSATION_WARNING =
  "This runs no undos. If one of them reversed an earlier step in a catch block, retry from that earlier step.";

export const REVERSAL_WARNING =
  "if the error asks you to reverse an effect, do that first, because the retry counts it as reversed";

const REPETITION_WARNING =
  "The rollback has finished, so the task runs forward again and repeats no undo. The effect of each undone step, such as a charge, happens again.";

const ABANDONMENT_WARNING =
  "This abandons the failed rollback: its outstanding undos do not run, and the discarded steps run again with new idempotency keys. An effect that was not undone, such as a charge, happens twice unless you reverse it.";

export interface RetryPreview {
  /** The committed steps, sleeps and waits that the retry discards. */
  readonly discarded: readonly string[];
  /** The steps and undos that took effect before, and run again. */
  readonly repeated: readonly string[];
  readonly warning: string | undefined;
}

/**
 * @param fromStep undefined for a plain retry
 * @param read gets a page of the task's steps with this query string
 */
export async function previewRetry(
  { rollback }: Pick<TaskJson, "rollback">,
  fromStep: string | undefined,
  read: (query: string) => Promise<StepPageJson>,
): Promise<RetryPreview> {
  const query = new URLSearchParams(fromStep === undefined ? {} : { fromStep });
  const [discarded, undone]: [string[], string[]] = [[], []];
  for (;;) {
    const page = await read(`?${query.toString()}`);
    for (const step of page.steps) if (step.discarded === true) discarded.push(step.name);
    for (const { name, fence } of page.undone ?? [])
      if (fence > (rollback?.fence ?? Infinity)) undone.unshift(name);
    if (page.nextCursor === null) break;
    query.set("cursor", page.nextCursor);
  }
  // A rollback runs only undos, so any other step precedes it.
  const isForward = (name = "undo:"): boolean => !name.startsWith("undo:");
  if (rollback?.state === "failed" && ![fromStep, ...discarded].some(isForward)) {
    // An undo that has finished stays finished.
    const repeated = discarded.filter((name) => !undone.includes(name.slice("undo:".length)));
    return { discarded, repeated, warning: undefined };
  }
  const repeated = [...new Set([...undone, ...discarded.filter(isForward)])];
  const warnings = { failed: ABANDONMENT_WARNING, finished: REPETITION_WARNING, active: undefined };
  return { discarded, repeated, warning: rollback && warnings[rollback.state] };
}
