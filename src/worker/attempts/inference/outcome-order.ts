// Compares the order in which parallel branches receive their outcomes with the recorded order.
//
// A limiter that other tasks share delays calls differently in each run. A *strict* replay therefore holds each outcome
// until its predecessor has arrived. The calls then enter the limiter in their original order, and keep their numbers.
// The response to a request, such as a submission, counts as an outcome.
import { shortDigest } from "../mesh-requests.js";
import { monotonicMs, startTimer } from "../real-time.js";
import type { Call } from "../replay/calls.js";
import type { RunState } from "../replay/run-state.js";
import type { Turns } from "../replay/turns.js";
import type { CauseRecord } from "./cause-record.js";
import type { PassedBy } from "./inference.js";

/** Precedes the ID of the first call, to stand for the start of its branches. */
const START = "^";
/** Starts the ID of a response. */
const RESPONSE = "~";
const POLL_MS = 100;
/** How long a strict replay waits for a call that a deploy may have removed, by what else could delay it. */
const PATIENCE_MS = { nothing: 300, io: 10_000, otherRuns: 35_000, limiter: 300_000 };

export class OutcomeOrder {
  isStrict = false;
  /** Whether every outcome since the start of the branches has arrived in its recorded place. */
  isExact = true;
  /** The failed steps that run again, and the calls that had reacted to their errors. */
  readonly replaced = new Set<string>();
  /** The responses that preceded the first step or wait of the branches. No number depends on their order. */
  readonly leading = new Set<string>();
  readonly #requestCounts = new Map<string, number>();
  readonly #run: RunState;
  readonly #turns: Turns;
  readonly #record: CauseRecord;
  /** Since the last join, in order. */
  readonly #delivered = new Set<string>();
  /** The outcome before that join. */
  #beforeStart: string;
  #start: string | undefined;
  #last: string | undefined;
  /** The recorded order has been delivered up to here, although perhaps not in that order. */
  #covered: string | undefined;
  #stopWaiting: (() => void) | undefined;

  constructor(run: RunState, turns: Turns, record: CauseRecord, sequence: string) {
    this.#beforeStart = `${START}${START}${sequence}`;
    this.#run = run;
    this.#turns = turns;
    this.#record = record;
  }

  get last(): string | undefined {
    return this.#last;
  }

  /** The recorded outcome that is due, while the replay is exact. */
  get expected(): string | undefined {
    const next = this.isExact ? this.#record.successorOf(this.#last ?? "") : undefined;
    return next === undefined || this.#delivered.has(next) ? undefined : next;
  }

  /** The call with which earlier runs started these branches. */
  get firstCall(): string | undefined {
    return this.#record.get(this.#beforeStart).fork?.slice(START.length);
  }

  get passedBy(): PassedBy {
    const [record, last = ""] = [this.#record, this.#last];
    const startedBy = record.fenceOf(record.get(this.#beforeStart).fork);
    if (this.#delivered.size === 0) return startedBy;
    const isRecorded = startedBy !== undefined && this.isExact && !record.isFull;
    return (
      record.fenceOf(last) ?? (isRecorded && record.effectsOf(last).length === 0 ? null : undefined)
    );
  }

  /** The outcomes of these branches. */
  get recorded(): string[] {
    const ids = new Set<string>();
    for (let id = this.#start; (id &&= this.#record.successorOf(id)) && !ids.has(id);) ids.add(id);
    return [...ids];
  }

  requestIdOf(subject: string): string {
    const count = (this.#requestCounts.get(subject) ?? 0) + 1;
    this.#requestCounts.set(subject, count);
    return RESPONSE + shortDigest(`${count} ${subject}`);
  }

  hasPlace(id: string): boolean {
    return typeof this.#record.get(id).previous === "string";
  }

  hasDelivered(id: string): boolean {
    return id === "" || this.#delivered.has(id) || this.#record.get(id).obsolete === true;
  }

  /** Whether the outcome that followed this one has already arrived. */
  isOvertaken(id: string): boolean {
    return this.#delivered.has(this.#record.successorOf(id) ?? "");
  }

  /** Whether every recorded outcome of these branches has arrived. */
  get isComplete(): boolean {
    return this.firstMissing === undefined;
  }

  get firstMissing(): string | undefined {
    for (;;) {
      const next = this.#record.successorOf(this.#covered ?? this.#start ?? "");
      if (next === undefined || !this.#delivered.has(next)) return next;
      this.#covered = next;
    }
  }

  /** @param last the outcome before the join */
  onJoin(last = this.#last): void {
    this.#beforeStart = last ?? this.#beforeStart;
    this.#start = this.#last = this.#covered = undefined;
    this.#delivered.clear();
    this.isExact = true;
  }

  onCall(id: string): void {
    this.#last ??= this.#start = START + id;
    this.stop();
  }

  /** A deploy can change the first call of the branches or the call before them, so either one finds their order. */
  onParallel(): void {
    const { fork } = this.#record.get(this.#beforeStart);
    if (this.#start === undefined || this.#start !== this.#last) return;
    if (fork === undefined) this.#record.update(this.#beforeStart, { fork: this.#start });
    else if (this.expected === undefined) this.#last = this.#start = fork;
    this.#placeLeading();
  }

  onDelivered(id: string, isParallel: boolean): void {
    // A run that is ending makes no further calls, so the outcome has not really been used.
    this.#place(id, isParallel && !this.#run.suspender.isEnding);
    this.#placeLeading();
    this.stop();
  }

  #placeLeading(): void {
    for (let id = this.expected; id && this.leading.delete(id); id = this.expected)
      this.#place(id, true);
    if (this.expected !== undefined) return;
    for (const id of this.leading) this.#place(id, true);
    this.leading.clear();
  }

  #place(id: string, isParallel: boolean): void {
    const previous = this.#record.get(id).previous ?? undefined;
    if (previous === undefined ? this.expected !== undefined : previous !== this.#last)
      this.isExact = false;
    if (previous === undefined && isParallel && this.isExact)
      this.#record.update(id, { previous: this.#last ?? null });
    this.#delivered.add((this.#last = id));
  }

  /** Replaces the recorded order with that of this run. */
  adopt(): void {
    let previous = this.#start ?? null;
    for (const id of this.isExact ? [] : this.#delivered) {
      this.#record.update(id, { previous });
      previous = id;
    }
    this.isExact = true;
  }

  /**
   * Marks the outcomes that a strict replay holds back.
   * @param isRunning whether the expected outcome is that of a step that is running again
   */
  hold(idOf: (call: Call) => string | undefined, isRunning: boolean): void {
    if (!this.isStrict) return;
    const { expected } = this;
    for (const turn of this.#turns.waiting)
      turn.isEarly = expected === undefined ? undefined : idOf(turn.call) !== expected;
    if (expected === undefined || isRunning) this.stop();
    else if (this.#stopWaiting === undefined) this.#waitFor(expected);
  }

  stop(): void {
    this.#stopWaiting?.();
  }

  /** Releases the outcomes that are held back. */
  close(): void {
    this.isStrict = false;
    this.stop();
    for (const turn of this.#turns.waiting) turn.isEarly = undefined;
    this.#turns.schedule();
  }

  /** The run keeps its slot meanwhile. */
  #waitFor(id: string): void {
    const { thread, suspender, timers, options } = this.#run;
    const { io, after = "" } = this.#record.get(id);
    const startedAtMs = monotonicMs();
    let othersMayFree: (() => boolean) | undefined;
    let turn = this.#turns.number;
    let quietSinceMs = startedAtMs;
    const poll = (): void => {
      const waitedMs = monotonicMs() - startedAtMs;
      const limitMs = PATIENCE_MS[thread.isLimited(options.task.type) ? "limiter" : "otherRuns"];
      // A branch that has submitted a child may have entered the limiter again.
      if (turn !== this.#turns.number) [turn, othersMayFree] = [this.#turns.number, undefined];
      othersMayFree ??= thread.watchOthers(this.#run);
      if ((othersMayFree() && waitedMs < limitMs) || this.#turns.hasRequests)
        quietSinceMs = monotonicMs();
      stopTimer = startTimer(POLL_MS, poll);
      thread.onStall(waitedMs);
      const mayDoIo = io === true || timers.live.size > 0;
      if (monotonicMs() - quietSinceMs < PATIENCE_MS[mayDoIo ? "io" : "nothing"]) return;
      const isReaction = this.#record.get(id).shared === undefined;
      if (isResponse(id) ? this.replaced.size > 0 : isReaction && this.replaced.has(after)) {
        this.replaced.add(id);
        this.#record.discardOutcome(id);
      } else this.isExact = false;
      this.stop();
      this.#turns.schedule();
    };
    let stopTimer = startTimer(POLL_MS, poll);
    const ended = new Promise<void>((resolve) => {
      this.#stopWaiting = () => {
        this.#stopWaiting = undefined;
        stopTimer();
        resolve();
      };
    });
    void suspender.track(() => ended);
  }
}

export function isResponse(id: string | undefined): boolean {
  return id?.startsWith(RESPONSE) === true;
}
