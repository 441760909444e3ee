// Checks the loops that follow a retried step or child, whose item may have joined their lists.
//
// If such a loop names its steps by position, as `send#3` or `page-2`, every record appears to match. The retried item
// would be skipped, and the last one would run twice. So such a series of names must not grow.
import { StepKind } from "../../../gen/mesh/v1/steps.js";
import { ReplayDivergedError } from "../replay/calls.js";
import type { RunState } from "../replay/run-state.js";
import type { StepLog } from "../steps/step-log.js";
import { firstWordOf } from "./blame.js";
import { contains, firstPositionOf, type Gap, repeatHint, retryAfter } from "./retry-gaps.js";

const NUMBER = /\d+/g;
/** No step has this kind. */
const CHILDREN = "(children)";

interface ItemGap extends Gap {
  /** That of the retried step's parallel branches, if any. */
  readonly section: number | undefined;
  /** How many children preceded the retried one. For a step, its name shows that. */
  readonly index?: number;
}

/** An outcome of a wait for children that a retry has replaced. */
export interface Recount {
  readonly name: string;
  readonly position: number;
  /** The position of the outcome that has replaced it. */
  readonly replacedAt: number;
  /** How many children preceded the first failed one. */
  readonly index: number;
}

export class LaterLoops {
  readonly #log: StepLog;
  readonly #gaps: ItemGap[] = [];
  /** The latest retried step and the steps since, each with the source code of its function. */
  readonly #sinceRetry = new Map<string, string>();
  /** For each step since the first retried one: the last step that was given the same name. */
  readonly #predecessors = new Map<string, string>();
  /** The kind of the latest retried batch, until the handler makes another call of it. */
  #batchKind: string | undefined;

  constructor(log: StepLog) {
    this.#log = log;
  }

  /** When the operator retried the latest item that this run has reached. */
  get retriedAtMs(): number | undefined {
    return this.#log.steps[this.#gaps.at(-1)?.to ?? -1]?.startedAtMs;
  }

  onRetried(gap: Gap, section: number | undefined): void {
    this.#add({ ...gap, section });
    this.#sinceRetry.set(gap.step, "");
    this.#batchKind = section === undefined ? undefined : firstWordOf(gap.step);
  }

  /** Called for the outcome of each wait for children. */
  onChildren(position: number | undefined, recounts: readonly Recount[]): void {
    this.#onCall(CHILDREN, position);
    for (const { name: step, position: from, replacedAt, index } of recounts) {
      const to = retryAfter(this.#log, from);
      if (to === 0 || replacedAt < to) continue;
      this.#add({ step, from, to, index, section: undefined });
      this.#batchKind = CHILDREN;
    }
  }

  onNumbered(step: string, previous: string): void {
    if (this.#gaps.length > 0) this.#predecessors.set(step, previous);
  }

  /** Whether this call extends a series. */
  hasGrown(step: string, fn: unknown, section: number): boolean {
    if (this.#gaps.length === 0) return false;
    const position = this.#positionOf(step);
    if (section !== this.#gaps.at(-1)?.section) this.#onCall(firstWordOf(step), position);
    this.#sinceRetry.set(step, String(fn));
    if (position !== undefined) return false;
    if (this.#gapsAround([this.#predecessors.get(step)], section).length > 0) return true;
    const series = this.#seriesBefore(step, true);
    // Names such as `step1` and `step2` need not come from a loop.
    if (this.#sinceRetry.get(series[0] ?? "") !== String(fn)) return false;
    const gaps = this.#gapsAround([series[0], series.at(-1)], section);
    // If only the last items had failed, the others keep their positions.
    const hasShifted = (gap: ItemGap): boolean =>
      (gap.index ?? this.#seriesBefore(gap.step, false).length) < series.length;
    return gaps.some(hasShifted);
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

  /** The gaps of other sections that hold these steps, if they were called since the latest retried one. */
  #gapsAround(steps: readonly (string | undefined)[], section: number): ItemGap[] {
    const positions = steps.map((step = "") =>
      this.#sinceRetry.has(step) ? this.#positionOf(step) : undefined,
    );
    return this.#gaps.filter(
      (gap) => gap.section !== section && positions.every((one) => contains(gap, one)),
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

  /**
   * The recorded names that count from 0 or 1 up to this one, last first. Empty if any is missing.
   * @param mustBeLast the ID of a retried item fills a hole instead
   */
  #seriesBefore(step: string, mustBeLast: boolean): string[] {
    const { count } = this.#log;
    for (const match of step.matchAll(NUMBER)) {
      const find = (number: number): string | undefined =>
        spellingsOf(match, number).find((name) => this.#positionOf(name) !== undefined);
      const [series, own] = [[] as string[], Number(match[0])];
      if (own > count) continue;
      for (let name = find(own - 1); name; name = find(own - 1 - series.length)) series.push(name);
      const hasZero = spellingsOf(match, 0).some((name) => this.#sinceRetry.has(name));
      if (series.length === 0 || series.length < own - Number(!hasZero)) continue;
      const findLater = (_: unknown, offset: number): unknown => find(own + 1 + offset);
      if (!mustBeLast || !Array.from({ length: count }).some(findLater)) return series;
    }
    return [];
  }

  #positionOf(step: string): number | undefined {
    return firstPositionOf(this.#log, StepKind.RUN, step);
  }
}

/** The name with another number in place of the matched one, such as `page-9` and `page-09`. */
function spellingsOf({ 0: digits, index, input }: RegExpExecArray, number: number): string[] {
  const [before, after] = [input.slice(0, index), input.slice(index + digits.length)];
  if (before.endsWith("#") && number === 1) return [before.slice(0, -1) + after];
  return [0, digits.length].map((width) => before + String(number).padStart(width, "0") + after);
}
