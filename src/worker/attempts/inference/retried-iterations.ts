// Keeps the numbers of a loop's later items when an operator retries a step whose error had cut its iteration short.
//
// The rest of that iteration gets names such as `send@load#3`, until the retried step's counterpart shows that another
// iteration has begun. Names alone cannot always show that, so the later calls are checked against their record.
import { StepKind } from "../../../gen/mesh/v1/steps.js";
import type { ChildCounts } from "../handler.js";
import type { StepLog } from "../steps/step-log.js";
import type { StepNames } from "../workflow/step-names.js";
import { kindOf } from "./blame.js";
import {
  contains,
  firstPositionOf,
  type Gap,
  retryAfter,
  stepNameOf,
} from "../workflow/retry-gaps.js";

export class RetriedIterations {
  readonly #log: StepLog;
  readonly #names: StepNames;
  /** `section` is that of the step's parallel branches, if any. */
  readonly #gaps: (Gap & { readonly section: number | undefined })[] = [];
  /** The steps since the first retried one. */
  readonly #called = new Set<string>();
  /** The position of the latest sequential step, by the position of the retry that followed it. */
  readonly #reached = new Map<number, number>();
  /** The part of the latest gap that belongs to later iterations. It starts with the counterpart, `next`. */
  #resumption: (Gap & { readonly next: string }) | undefined;
  /** The records that followed the error of a sequential step, up to the first one that this run has called too. */
  readonly #reactions: { readonly from: number; readonly retry: number; to?: number }[] = [];
  /** The calls since the latest retried step, with the length of the log when each was made. */
  readonly #namedAt = new Map<string, number>();
  /** For a step that continues a series of those calls: the previous one of its name. */
  readonly #predecessors = new Map<string, string>();
  /** Whether a step has failed since the latest retried one. */
  #hasFailed = false;

  constructor(log: StepLog, names: StepNames) {
    this.#log = log;
    this.#names = names;
  }

  /** The name under which this call is stored. */
  next(kind: StepKind, name: string): string {
    const names = this.#names;
    if (this.#log.lastPositionOf("rerun:") < 0 && this.#log.lastPositionOf("rolled-back:") < 0)
      return names.take(kind, name);
    while (this.#isObsolete(kind, names.peek(kind, name))) names.take(kind, name);
    const previous = names.peek(kind, name, -1);
    const gap = this.#resume(kind, names.peek(kind, name));
    const path = names.take(kind, gap === undefined ? name : this.#resumedName(kind, name, gap));
    // After a parallel batch, new records show that the next batch has begun, which repeats its names anyway.
    const isSequential = this.#gaps.length > 0 && this.#gaps.at(-1)?.section === undefined;
    const namedAt = kind === StepKind.RUN ? this.#namedAt.get(previous) : undefined;
    if (namedAt !== undefined && (isSequential || namedAt === this.#log.count))
      this.#predecessors.set(path, previous);
    this.#namedAt.set(path, this.#log.count);
    if (kind === StepKind.RUN && this.#gaps.length > 0) this.#called.add(path);
    return path;
  }

  /** Returns the step from which to retry, if an item may have got the number of another. */
  findShift(step: string, section: number, isParallel: boolean): string | undefined {
    const previous = this.#predecessors.get(step);
    if (previous === undefined && this.#gaps.length === 0) return undefined;
    const gaps = [...this.#recounts, ...this.#gaps];
    // If a retried item joins the list of a later loop, every record matches, and the last item runs twice.
    const hasGrown =
      previous !== undefined &&
      this.#positionOf(step) === undefined &&
      gaps.some((gap) => gap.section !== section && contains(gap, this.#positionOf(previous)));
    if (!hasGrown && !this.#isReordered(step, section, isParallel)) return undefined;
    // A retry from a later step would discard the new results of earlier ones, and keep their errors.
    return gaps
      .sort((a, b) => b.from - a.from)
      .reduce((later, gap) => (gap.to > later.from ? gap : later)).step;
  }

  /** The waits for children that had dead ones before a retry. */
  get #recounts(): (Gap & { readonly section?: undefined })[] {
    return this.#log.positionsOf("children:").flatMap((from) => {
      const { name: step = "", value = "" } = this.#log.steps[from] ?? {};
      const to = this.#log.positionsOf("rerun:").find((one) => one > from);
      return to && (JSON.parse(value) as Partial<ChildCounts>).dead ? { step, from, to } : [];
    });
  }

  /** Only the mesh's numbers receive events, so such a wait takes the first one that no recorded wait has. */
  #resumedName(kind: StepKind, name: string, { step, to }: Gap): string {
    if (kind !== StepKind.EVENT) return `${name}@${step}`;
    for (let number = 2; ; number += 1) {
      const wait = `${name}#${number}`;
      const position = firstPositionOf(this.#log, kind, wait) ?? Infinity;
      if (position >= to && this.#names.peek(kind, wait) === wait) return wait;
    }
  }

  /** Returns the unfinished iteration, if a call of it would otherwise take this name from a later one. */
  #resume(kind: StepKind, name: string): Gap | undefined {
    if (name === this.#resumption?.next) this.#resumption = undefined;
    const gap = this.#resumption;
    return gap && contains(gap, firstPositionOf(this.#log, kind, name)) ? gap : undefined;
  }

  /** Whether the name belongs to the `catch` block of an error that is gone. Another item must not take it. */
  #isObsolete(kind: StepKind, name: string): boolean {
    const position = this.#hasFailed ? firstPositionOf(this.#log, kind, name) : undefined;
    return this.#reactions.some(({ from, to = 0 }) => contains({ from, to }, position));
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
    const [from = failed, to] = [this.#positionOf(step), retryAfter(this.#log, ended)];
    this.#gaps.push({ step, from, to, section });
    this.#namedAt.clear();
    this.#namedAt.set(step, -1);
    this.#hasFailed = false;
    if (section !== undefined) return;
    this.#reactions.push({ from, retry: retryAfter(this.#log, from) });
    const outer = this.#resumption;
    // A step that is newer than the resumption belongs to the same iteration.
    this.#resumption =
      outer && from > outer.to ? { ...outer, to } : this.#findResumption({ step, from, to });
  }

  /** An item may have got the number of another if the steps of a gap are now called in another order. */
  #isReordered(step: string, section: number, isParallel: boolean): boolean {
    if (isParallel || this.#reactions.length === 0) return false;
    const position = this.#positionOf(step);
    const isInGap = this.#gaps.some((one) => one.section !== section && contains(one, position));
    if (!isInGap || position === undefined) return false;
    for (const one of [position, this.#log.find(StepKind.RUN, step)?.position ?? position]) {
      const retry = retryAfter(this.#log, one);
      if (one < (this.#reached.get(retry) ?? 0))
        return [...this.#called].some((name) => /#\d+$/.test(name));
      this.#reached.set(retry, one);
      for (const reaction of this.#reactions)
        if (reaction.retry === retry && reaction.from < one) reaction.to ??= one;
    }
    return false;
  }

  #findResumption({ step, from, to }: Gap): (Gap & { readonly next: string }) | undefined {
    for (const record of this.#log.steps.slice(from + 1, to)) {
      const [next, { position }] = [stepNameOf(record), record];
      if (next === undefined) continue;
      const isCounterpart = next.startsWith(this.#names.prefix) && kindOf(next) === kindOf(step);
      if (isCounterpart && this.#positionOf(next) === position && !this.#called.has(next))
        return { step: step.slice(this.#names.prefix.length), next, from: position, to };
    }
    return undefined;
  }

  #positionOf(step: string): number | undefined {
    return firstPositionOf(this.#log, StepKind.RUN, step);
  }
}
