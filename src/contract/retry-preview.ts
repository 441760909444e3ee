// What the CLI and the dashboard show before a retry.
import type { StepPageJson } from "./resources/step.js";
import type { TaskJson } from "./resources/task.js";

export const COMPENSATION_WARNING =
  "This runs no undos. If one of them reversed an earlier step in a catch block, retry from that earlier step.";

export const REVERSAL_WARNING =
  "if the error asks you to reverse an effect, do that first, because the retry counts it as reversed";

export const ABANDONMENT_WARNING =
  "This abandons the failed rollback: its outstanding undos do not run, and the discarded steps run again with new idempotency keys. An effect that was not undone, such as a charge, happens twice unless you reverse it.";

/** A rollback runs only undos, so any other step precedes it. */
export function abandonsRollback(
  rollback: TaskJson["rollback"],
  fromStep: string,
  discarded: readonly string[] = [],
): boolean {
  return (
    rollback?.state === "failed" &&
    [fromStep, ...discarded].some((name) => !name.startsWith("undo:"))
  );
}

/**
 * The committed steps, sleeps and waits that a retry would discard. Undefined if the node cannot preview a retry.
 * @param read gets a page of the task's steps with this query string
 */
export async function discardedSteps(
  fromStep: string,
  read: (query: string) => Promise<StepPageJson>,
): Promise<string[] | undefined> {
  const query = new URLSearchParams({ fromStep });
  const names: string[] = [];
  for (;;) {
    const { steps, nextCursor } = await read(`?${query.toString()}`);
    for (const { name, discarded } of steps) {
      if (discarded === undefined) return undefined;
      if (discarded) names.push(name);
    }
    if (nextCursor === null) return names;
    query.set("cursor", nextCursor);
  }
}
