// What the CLI and the dashboard show before a retry or a resolution. This module must run in a browser.
import type { StepJson, StepPageJson } from "./resources/step.js";
import type { TaskJson } from "./resources/task.js";

export const DISCARD_WARNING =
  "Discarded steps run again with new idempotency keys, and no undo runs first. If one of them reversed an earlier step in a catch block, retry from that earlier step.";

const REPETITION_WARNING =
  "The rollback has finished, so the task runs forward again and repeats no undo. The effect of each undone step, such as a charge, happens again.";

/** The mesh allows this only for a task that no worker of this release has run. */
const ABANDONMENT_WARNING =
  "This abandons the stopped rollback. An effect that was not undone, such as a charge, happens twice unless you reverse it.";

/** Gets a page of the task's steps with this query string. */
type ReadPage = (query: string) => Promise<StepPageJson>;

export async function* stepPages(read: ReadPage, fromStep?: string): AsyncGenerator<StepPageJson> {
  const query = new URLSearchParams(fromStep === undefined ? {} : { fromStep });
  for (;;) {
    const page = await read(`?${query.toString()}`);
    yield page;
    if (!page.nextCursor) return;
    query.set("cursor", page.nextCursor);
  }
}

export interface RetryPreview {
  /** The committed steps, sleeps and waits that the retry discards. */
  readonly discarded: readonly string[];
  /** The undone and the discarded steps, which run again. */
  readonly repeated: readonly string[];
  readonly warning: string | undefined;
}

/** @param fromStep undefined for a plain retry */
export async function previewRetry(
  { rollback }: Pick<TaskJson, "rollback">,
  fromStep: string | undefined,
  read: ReadPage,
): Promise<RetryPreview> {
  const [discarded, undone]: [string[], string[]] = [[], []];
  for await (const page of stepPages(read, fromStep)) {
    for (const step of page.steps)
      if (step.discarded === true && !isUndo(step.name)) discarded.push(step.name);
    for (const { name, fence } of page.undone ?? [])
      if (fence > (rollback?.fence ?? Infinity)) undone.unshift(name);
  }
  const warnings = { failed: ABANDONMENT_WARNING, finished: REPETITION_WARNING, active: undefined };
  const repeated = [...new Set([...undone, ...discarded])];
  return { discarded, repeated, warning: rollback && warnings[rollback.state] };
}

/** The subject of a resolution. It has only a name if the task stopped before recording it. */
export type StoppedStep = Pick<StepJson, "name"> &
  Partial<Pick<StepJson, "status" | "undo" | "idempotencyKey">>;

/**
 * Returns undefined if the task has no such step.
 * @param name default: the step at which the task has stopped
 */
export async function readStoppedStep(
  read: ReadPage,
  name?: string,
): Promise<StoppedStep | undefined> {
  let found: StoppedStep | undefined;
  for await (const { steps, stoppedAt } of stepPages(read)) {
    name ??= stoppedAt;
    if (name === undefined) break;
    if (name === stoppedAt || isUndo(name)) found ??= { name };
    for (const step of steps) {
      // A step takes precedence over a wait of the same name.
      if (step.name === name && step.kind === "run") return step;
      if (step.name === name) found = step;
    }
  }
  return found;
}

/** What follows from an operator's verdict. It must agree with `Journal`. */
export function resolutionEffect(
  { rollback }: Pick<TaskJson, "rollback">,
  { name, status, undo }: StoppedStep,
  isDone: boolean,
): string {
  if (isUndo(name))
    return isDone
      ? "The undo counts as finished, and the rollback continues."
      : "The undo runs again, and the rollback continues.";
  // A name without a record is that of a new step, or a type of children.
  if (status === undefined)
    return `The task is retried. If this is a step, it ${isDone ? "counts as completed and does not run" : "runs"}.`;
  if (rollback?.state !== "failed") {
    if (isDone) return "The task continues, and does not run the step again.";
    return status === "failed"
      ? "The step keeps its error. Unless the handler catches it, the task rolls back."
      : "The task continues. If it reaches the step, that runs with a new idempotency key.";
  }
  if (!isDone) return "The rollback continues, and runs no undo for this step.";
  if (undo === "function")
    return "The rollback continues, and calls the step's undo with its result.";
  if (undo === "none") return "The step's effect is kept, and the rollback continues.";
  return undo === "final" || status === "completed"
    ? "The effects of this step and all others are kept. Nothing more is undone."
    : "The step counts as completed. It declares no undo, so the task stops once more to ask whether to keep it.";
}

export function isUndo(name: string): boolean {
  return name.startsWith("undo:");
}
