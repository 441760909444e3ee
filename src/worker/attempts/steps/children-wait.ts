// What the waits for children of plain handlers and of workflows share: their result, and the markers that store it.
import type { ChildCounts, FinishedChildren } from "../handler.js";
import type { StepLog, StoredStep } from "./step-log.js";

/** An outcome, and the position of the step that stores it. */
export interface Positioned<Value> {
  readonly value: Value;
  readonly position: number;
}

/** Checks one wait for children. Returns undefined while a child is unfinished. */
export type ChildrenWait<Children> = () => Promise<Positioned<Children> | undefined>;

export function checkpointNameOf(wait: number, revision = 0): string {
  return revision === 0 ? `children:${wait}` : `children:${wait}:${revision}`;
}

/** The latest stored outcome of the run's nth wait. */
export function findCheckpoint(log: StepLog, wait: number): StoredStep | undefined {
  let revision = 0;
  while (log.findMarker(checkpointNameOf(wait, revision + 1)) !== undefined) revision += 1;
  return log.findMarker(checkpointNameOf(wait, revision));
}

/** `results` is not enumerable, so that a handler can return the counts as JSON. */
export function finishedChildren(
  { total, completed, dead, cancelled }: ChildCounts,
  results: FinishedChildren["results"],
): FinishedChildren {
  return Object.defineProperty({ total, completed, dead, cancelled, results }, "results", {
    enumerable: false,
  });
}
