// Checks the loops that follow a retried step or child, whose item may have joined their lists.
//
// If such a loop repeats a name, as `send#3`, every record appears to match. The retried item would be skipped, and the
// last one would run twice. So such a series of numbers must not grow.
import { StepKind } from "../../../gen/mesh/v1/steps.js";
import type { ChildCounts } from "../handler.js";
import { ReplayDivergedError } from "../replay/calls.js";
import type { RunState } from "../replay/run-state.js";
import { checkpointNameOf } from "../steps/children-wait.js";
import type { StepLog } from "../steps/step-log.js";
import { firstWordOf } from "./blame.js";
import {
  contains,
  firstPositionOf,
  type Gap,
  repeatHint,
  retryAfter,
} from "../workflow/retry-gaps.js";

/** No step has this kind. */
const CHILDREN = "(children)";

interface ItemGap extends Gap {
  /** That of the retried step's parallel branches, if any. */
  readonly section: number | undefined;
}

export class LaterLoops {
  readonly #log: StepLog;
  readonly #gaps: ItemGap[] = [];
  /** The latest retried step and the steps since. */
  readonly #sinceRetry = new Set<string>();
  /** For each step since the first retried one: the last step that was given the same name. */
  readonly #predecessors = new Map<string, string>();
  /** The kind of the latest retried batch, until the handler makes another call of it. */
  #batchKind: string | undefined;

  constructor(log: StepLog) {
    this.#log = log;
  }

  onRetried(gap: Gap, section: number | undefined): void {
    this.#add({ ...gap, section });
    this.#sinceRetry.add(gap.step);
    this.#batchKind = section === undefined ? undefined : firstWordOf(gap.step);
  }

  /** Finds the earlier outcomes of a wait for children that had failures, and were followed by a retry. */
  onChildren(wait: number, latest: number): void {
    const markerOf = (revision: number) => this.#log.findMarker(checkpointNameOf(wait, revision));
    this.#onCall(CHILDREN, markerOf(0)?.position);
    for (let next = 1, marker = markerOf(0); marker; marker = markerOf(next++)) {
      const { completed, total } = JSON.parse(marker.value ?? "") as ChildCounts;
      const to = retryAfter(this.#log, marker.position);
      if (completed === total || completed === latest) continue;
      if (to === 0 || (markerOf(next)?.position ?? Infinity) < to) continue;
      this.#add({ step: marker.name, from: marker.position, to, section: undefined });
      this.#batchKind = CHILDREN;
    }
  }

  onNumbered(step: string, previous: string): void {
    if (this.#gaps.length > 0) this.#predecessors.set(step, previous);
  }

  /** Whether this call extends a series. */
  hasGrown(step: string, section: number): boolean {
    if (this.#gaps.length === 0) return false;
    const position = this.#positionOf(step);
    if (section !== this.#gaps.at(-1)?.section) this.#onCall(firstWordOf(step), position);
    const previous = this.#predecessors.get(step) ?? "";
    if (!this.#sinceRetry.add(step).has(previous) || position !== undefined) return false;
    return this.#gaps.some(
      (gap) => gap.section !== section && contains(gap, this.#positionOf(previous)),
    );
  }

  /** Whether the task stored this record while an item was missing. */
  covers(position: number | undefined): boolean {
    return this.#gaps.some((gap) => contains(gap, position));
  }

  errorFor(run: RunState, subject: string, identifier: "name" | "key"): Error {
    // A retry from a later step would discard the new results of earlier ones, and keep their errors.
    const first = this.#gaps
      .toSorted((a, b) => b.from - a.from)
      .reduce((later, gap) => (gap.to > later.from ? gap : later));
    return new ReplayDivergedError(
      `the retry has changed which items reach ${subject}, so one could get another's result. ` +
        `For new tasks, put the item's ID in its ${identifier}` +
        repeatHint(run, "This repeats all later steps", first.step),
    );
  }

  #add(gap: ItemGap): void {
    this.#gaps.push(gap);
    this.#sinceRetry.clear();
  }

  /** If the task had not reached the next batch, the steps that follow each batch are bound to repeat. */
  #onCall(kind: string, position: number | undefined): void {
    if (kind !== this.#batchKind) return;
    this.#batchKind = undefined;
    if ((position ?? Infinity) > (this.#gaps.at(-1)?.to ?? 0)) this.#sinceRetry.clear();
  }

  #positionOf(step: string): number | undefined {
    return firstPositionOf(this.#log, StepKind.RUN, step);
  }
}
