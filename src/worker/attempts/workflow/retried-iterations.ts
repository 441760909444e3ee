// Keeps the numbers of a loop's later items when an operator retries a step whose error had cut its iteration short.
//
// The rest of that iteration gets names such as `send@load#3`, until the retried step's counterpart shows that another
// iteration has begun. Names alone cannot always show that, so the later calls are checked against their record.
import { RESERVED_STEP_PREFIX } from "../../../contract/input/request-limits.js";
import { StepKind } from "../../../gen/mesh/v1/steps.js";
import { tryIdOf } from "../steps/step-errors.js";
import type { StepLog } from "../steps/step-log.js";
import { kindOf } from "./blame.js";

const FIRST_FAILURE = `${RESERVED_STEP_PREFIX}failed:1:`;

/** A retried step, and positions between which the task continued without it. */
export interface Gap {
  readonly step: string;
  readonly from: number;
  readonly to: number;
}

export class RetriedIterations {
  readonly #log: StepLog;
  readonly #prefix: string;
  /** `section` is that of the step's parallel branches, if any. */
  readonly #gaps: (Gap & { readonly section: number | undefined })[] = [];
  /** The steps since the first retried one. */
  readonly #called = new Set<string>();
  /** The latest retried step, and the steps since. */
  readonly #sinceRetry = new Set<string>();
  /** For each step that followed one of those under the same name: the position of that one. */
  readonly #predecessors = new Map<string, number>();
  /** The position of the latest sequential step, by the position of the retry that followed it. */
  readonly #reached = new Map<number, number>();
  /** The part of the latest gap that belongs to later iterations. It starts with the counterpart, `next`. */
  #resumption: (Gap & { readonly next: string }) | undefined;
  /** The records that followed the error of a sequential step, up to the first one that this run has called too. */
  readonly #reactions: { readonly from: number; readonly retry: number; to?: number }[] = [];
  /** Whether a step has failed since the latest retried one. */
  #hasFailed = false;
  #retries: readonly number[] | undefined;

  constructor(log: StepLog, prefix: string) {
    this.#log = log;
    this.#prefix = prefix;
  }

  /** Returns the unfinished iteration, if a call of it would otherwise take this name from a later one. */
  resume(kind: StepKind, name: string): Gap | undefined {
    if (name === this.#resumption?.next) this.#resumption = undefined;
    const gap = this.#resumption;
    return gap && contains(gap, firstPositionOf(this.#log, kind, name)) ? gap : undefined;
  }

  /** Whether the name belongs to the `catch` block of an error that is gone. Another item must not take it. */
  isObsolete(kind: StepKind, name: string): boolean {
    const position = this.#hasFailed ? firstPositionOf(this.#log, kind, name) : undefined;
    return this.#reactions.some(({ from, to = 0 }) => contains({ from, to }, position));
  }

  /** @param previous the last step that was given the same name */
  onStep(step: string, previous: string): void {
    if (this.#gaps.length === 0) return;
    if (this.#sinceRetry.has(previous))
      this.#predecessors.set(step, this.#positionOf(previous) ?? -1);
    this.#sinceRetry.add(step);
    this.#called.add(step);
  }

  onError(): void {
    this.#hasFailed = true;
  }

  /** @param lastTry the ID of the step's last final error, if any */
  onResult(step: string, lastTry: string | undefined, section: number | undefined): void {
    if (lastTry === undefined) return;
    const [failed = 0, handled, ended = 0] = ["failed", "handled", "ended"].map(
      (marker) => this.#log.findMarker(`${marker}:${lastTry}`)?.position,
    );
    if (handled === undefined && this.#gaps.length === 0) return;
    const [from = failed, to] = [this.#positionOf(step), this.#retryAfter(ended)];
    this.#gaps.push({ step, from, to, section });
    this.#sinceRetry.clear();
    this.#sinceRetry.add(step);
    this.#hasFailed = false;
    if (section !== undefined) return;
    this.#reactions.push({ from, retry: this.#retryAfter(from) });
    const outer = this.#resumption;
    // A step that is newer than the resumption belongs to the same iteration.
    this.#resumption =
      outer && from > outer.to ? { ...outer, to } : this.#findResumption({ step, from, to });
  }

  /**
   * An item may have got the number of another if the steps of a gap are now called more often, or in another order.
   * @returns the retried step, if this call shows that
   */
  shiftedBy(step: string, section: number, isParallel: boolean): string | undefined {
    if (this.#gaps.length === 0) return undefined;
    const position = this.#positionOf(step);
    const suspect = position ?? this.#predecessors.get(step);
    const gap = this.#gaps.find((one) => one.section !== section && contains(one, suspect));
    if (gap === undefined || position === undefined) return gap?.step;
    if (isParallel || this.#reactions.length === 0) return undefined;
    for (const one of [position, this.#log.find(StepKind.RUN, step)?.position ?? position]) {
      const retry = this.#retryAfter(one);
      if (one < (this.#reached.get(retry) ?? 0)) return gap.step;
      this.#reached.set(retry, one);
      for (const reaction of this.#reactions)
        if (reaction.retry === retry && reaction.from < one) reaction.to ??= one;
    }
    return undefined;
  }

  #findResumption({ step, from, to }: Gap): (Gap & { readonly next: string }) | undefined {
    for (const { kind, name, position } of this.#log.steps.slice(from + 1, to)) {
      const next = name.replace(FIRST_FAILURE, "");
      if (kind !== StepKind.RUN || next.startsWith(RESERVED_STEP_PREFIX)) continue;
      const isCounterpart = next.startsWith(this.#prefix) && kindOf(next) === kindOf(step);
      if (isCounterpart && this.#positionOf(next) === position && !this.#called.has(next))
        return { step: step.slice(this.#prefix.length), next, from: position, to };
    }
    return undefined;
  }

  #retryAfter(position: number): number {
    this.#retries ??= [...this.#log.markers("rerun:"), ...this.#log.markers("rolled-back:")]
      .map(([, marker]) => marker.position)
      .sort((a, b) => a - b);
    return this.#retries.find((one) => one > position) ?? 0;
  }

  #positionOf(step: string): number | undefined {
    return firstPositionOf(this.#log, StepKind.RUN, step);
  }
}

/** The position of a call's first record, which for a step may be a failed try. */
export function firstPositionOf(log: StepLog, kind: StepKind, name: string): number | undefined {
  const failure = kind === StepKind.RUN ? log.findMarker(`failed:${tryIdOf(name, 1)}`) : undefined;
  return (failure ?? log.find(kind, name))?.position;
}

function contains({ from, to }: Omit<Gap, "step">, position = -1): boolean {
  return from < position && position < to;
}
