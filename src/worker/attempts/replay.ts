// Makes a replay follow its record, although native timers and I/O could change the order of events. A call is
// unprompted if a native timer or I/O triggered it, rather than the outcome of another call.
//
// 1. An outcome is withheld until the handler has repeated the unprompted calls that preceded it.
// 2. New work waits until the handler has repeated all of them.
// 3. If a call is missing, stored outcomes may have arrived too quickly. The run then restarts and receives
//   them at their original pace.
// 4. If it is still missing, the code has changed. That is allowed, unless the call had won a race and the
//   handler now does something new instead.
// 5. New work in the middle of the record also waits, and is tried at the original pace. It is then allowed,
//   unless it follows a lost race or an inexact copy of an error, or repeats a step that the earlier run did
//   not retry.
import { type Call, type CallMarker, type CallRecord, labelOf } from "./call-record.js";
import { DivergenceDetector, RESTORE_CODE_REMEDY } from "./divergence.js";
import { startTimer } from "./real-time.js";
import { RecordedStarts } from "./recorded-starts.js";
import type { StepLog, StoredStep } from "./step-log.js";
import type { Turn, TurnPolicy } from "./turns.js";

/** How a run that is not the attempt's first replays the record. */
export interface ReplayPlan {
  readonly steps: readonly StoredStep[];
  /** The positions up to which outcomes arrive at their original pace. */
  readonly paced: readonly number[];
  readonly probe?: Probe | undefined;
}

/** A run without side effects, which determines whether a failed run's calls depended on certain errors. */
export interface Probe {
  /** The keys of the calls whose outcomes are withheld. */
  readonly withheld: ReadonlySet<string>;
  /** The calls of the failed run. */
  readonly counts: ReadonlyMap<string, number>;
}

export interface ReplayListener {
  /** More outcomes may be deliverable. */
  onChange(): void;
  /** Called with the time for which the replay will wait, or with undefined when it has stopped waiting. */
  onWait(ms: number | undefined): void;
  restart(paced: readonly number[]): void;
  onDiverged(error: Error): void;
  onProbed(isIndependent: boolean): void;
}

interface Marker extends CallMarker {
  readonly number: string;
  readonly position: number;
  /** Time since the previous entry of the record. */
  readonly gapMs: number;
}

/** A call that waits for the replay to catch up with its record. */
interface BlockedCall {
  readonly call: Call;
  /** The outcome that the call followed. */
  readonly after: Turn | undefined;
  /** @param hasDiverged whether the record continues after that outcome with other calls */
  readonly release: (hasDiverged: boolean) => void;
}

/** Tolerance for timers and I/O that are slower than in the original run. */
const SLOWDOWN_FACTOR = 1.5;
const JITTER_MS = 250;
/** Extra time to withhold an outcome. The second value applies if it had lost a race. */
const WITHHOLD_MS = 1_000;
const WITHHOLD_LOSER_MS = 10_000;

/** How long a replay waits for a call that an earlier run made after `afterMs`, before it may diverge. */
export function maxWaitMs(afterMs: number): number {
  return afterMs * SLOWDOWN_FACTOR + WITHHOLD_LOSER_MS;
}

export class ReplayDivergedError extends Error {
  override readonly name = "ReplayDivergedError";
}

export class Replay implements TurnPolicy {
  readonly #log: StepLog;
  readonly #calls: CallRecord;
  readonly #plan: ReplayPlan | undefined;
  readonly #elapsedMs: () => number;
  readonly #listener: ReplayListener;
  /** Markers whose calls the handler may not have repeated yet. The earliest is at the end. */
  #markers: Marker[] = [];
  /** For each outcome: when it reached the handler, and the first marker that followed. */
  readonly #arrivals = new Map<string, { readonly afterMs: number; readonly marker: Marker }>();
  /** For each paced run, the position up to which it is paced. */
  readonly #pacedPositionByRun = new Map<number, number>();
  /** For each run, the first marker before which an outcome has been delivered too early. */
  readonly #firstEarlyDeliveryByRun = new Map<number, number>();
  /** For each call that a marker names, the position of the last marker that lists it as open, or -1. */
  readonly #lastOpenPositionByCall = new Map<string, number>();
  /** Calls that a deploy added in front of a marker. Their outcomes cannot wait for it. */
  readonly #addedCalls = new Set<string>();
  readonly #blockedCalls: BlockedCall[] = [];
  /** Calls of steps that have failed before. Unlike new work, they can wait for every marker. */
  readonly #retries: BlockedCall[] = [];
  #divergenceDetector: DivergenceDetector | undefined;
  #latestTurn: Turn | undefined;
  /**
   * Markers of race winners that this run did not repeat. They are dropped once the handler rejoins its record.
   */
  #missedMarkers: Marker[] = [];
  /** A retried step can take another branch, so no marker after the first such step is binding. */
  #bindingUntil = Infinity;
  #stalledAtMs: number | undefined;
  #stopTimer: (() => void) | undefined;
  #starts: RecordedStarts | undefined;
  #isRead = false;

  constructor(
    log: StepLog,
    calls: CallRecord,
    plan: ReplayPlan | undefined,
    elapsedMs: () => number,
    listener: ReplayListener,
  ) {
    this.#log = log;
    this.#calls = calls;
    this.#plan = plan;
    this.#elapsedMs = elapsedMs;
    this.#listener = listener;
  }

  /** Whether an unprompted call of the record has yet to be repeated. */
  get expectsCalls(): boolean {
    return this.#nextMarker !== undefined;
  }

  /** Call it once the log is loaded. */
  read(): void {
    if (this.#isRead) return;
    this.#isRead = true;
    const log = this.#log;
    for (const [number, { position, value = "", finishedAtMs: atMs = 0 }] of log.markers("call:")) {
      const gapMs = atMs - (log.steps[position - 1]?.finishedAtMs ?? -Infinity);
      const marker = { ...(JSON.parse(value) as CallMarker), number, position, gapMs };
      this.#lastOpenPositionByCall.set(marker.key, -1);
      for (const key of marker.open ?? []) this.#lastOpenPositionByCall.set(key, position);
      for (const [key, afterMs] of marker.arrivals) this.#arrivals.set(key, { afterMs, marker });
      if (log.findMarker(`skipped:${number}`) !== undefined) continue;
      this.#markers.push(marker);
      if (this.#plan?.paced.includes(position) === true)
        this.#pacedPositionByRun.set(marker.run, position);
    }
    this.#markers.reverse();
    if (log.findMarker("skipped:starts") === undefined && this.#plan?.probe === undefined)
      this.#starts = new RecordedStarts(log, this.#calls);
    if (log.steps.length > 0 && this.#plan?.probe === undefined)
      this.#divergenceDetector = new DivergenceDetector(log, this.#calls, this.#plan?.paced ?? []);
    for (const [, { value = "" }] of log.markers("added:"))
      this.#addedCalls.add(JSON.parse(value) as string);
    for (const [id] of log.markers("rethrown:")) {
      const position = log.findMarker(`failed:${id}`)?.position ?? Infinity;
      this.#bindingUntil = Math.min(this.#bindingUntil, position);
    }
  }

  /** Whether a marker names the call. */
  hasMarkerFor({ key }: Call): boolean {
    return this.#lastOpenPositionByCall.has(key);
  }

  /** Whether the call was open when the handler made an unprompted call. */
  wasOpen({ key }: Pick<Call, "key">): boolean {
    return (this.#lastOpenPositionByCall.get(key) ?? -1) >= 0;
  }

  /** Records that the handler has repeated the call that is stored at `position`. */
  rejoined(position: number): void {
    if (this.#missedMarkers.length === 0) return;
    for (const marker of this.#missedMarkers)
      if (marker.position < position) this.#markSkipped(marker);
    this.#missedMarkers = this.#missedMarkers.filter((marker) => marker.position >= position);
  }

  /** Resolves when a call that is not in the record may take effect. */
  admit(call: Call): Promise<void> | undefined {
    const after = this.#latestTurn;
    const isAtEnd =
      !this.expectsCalls && this.#missedMarkers.length === 0 && !this.#continuesAfter(after);
    if (this.#plan?.probe === undefined && isAtEnd) return undefined;
    return new Promise((release) => {
      this.#blockedCalls.push({ call, after, release: () => release() });
      this.#listener.onChange();
    });
  }

  /**
   * Handles another call of a step after its stored `error`. Resolves to true if the earlier run did not make
   * that call.
   */
  isUnrecordedRetry(call: Call, error: Turn): Promise<boolean> | false {
    if (this.hasMarkerFor(call) || !this.#continuesAfter(error)) return false;
    return new Promise((release) => {
      this.#retries.push({ call, after: error, release });
      this.#listener.onChange();
    });
  }

  /**
   * Checks a call that cannot be delayed. Returns false, and aborts the run, if the call may be on the wrong
   * branch.
   */
  allows({ label }: Pick<Call, "label">): boolean {
    const [missedMarker] = this.#missedMarkers;
    if (missedMarker === undefined) return true;
    this.#diverge(
      `an earlier run reached ${labelOf(missedMarker.key)} while other steps were unfinished, but this replay ` +
        `reached ${label} instead. ${RESTORE_CODE_REMEDY}`,
    );
    return false;
  }

  /**
   * Like `allows`, for the first submission of its type after an error. The earlier run would have written a
   * marker for it, so a submission without one is new.
   */
  allowsAfterError(call: Call): boolean {
    const after = this.#latestTurn;
    if (
      after?.loss?.() === undefined ||
      this.#calls.deliveryOrdinalOf(after.call.key) !== call.deliveriesBefore
    )
      return true;
    const problem = this.#divergenceDetector?.wrongBranchReason(call, after);
    if (problem !== undefined) this.#diverge(problem);
    return problem === undefined;
  }

  isWithheld(turn: Turn): boolean {
    const { call, position } = turn;
    if (this.#missingStartMs(turn) !== undefined) return true;
    if (this.#plan?.probe?.withheld.has(call.key) === true) return true;
    if (this.#addedCalls.has(call.key)) return false;
    const nextMarker = this.#nextMarker;
    const gatePosition = Math.max(position, this.#lastOpenPositionByCall.get(call.key) ?? -1);
    return (
      (nextMarker !== undefined && nextMarker.position <= gatePosition) ||
      this.#dueMs(turn) > this.#elapsedMs()
    );
  }

  mayOvertake({ call }: Turn): boolean {
    return this.#plan?.probe !== undefined || this.#addedCalls.has(call.key);
  }

  onDelivered(turn: Turn): void {
    const marker = this.#arrivals.get(turn.call.key)?.marker;
    if (marker !== undefined && turn.atMs !== undefined && this.#arrivalMs(turn) === 0) {
      const { run, position } = marker;
      this.#firstEarlyDeliveryByRun.set(
        run,
        Math.min(position, this.#firstEarlyDeliveryByRun.get(run) ?? Infinity),
      );
    }
    this.#divergenceDetector?.recordDelivery(turn.position);
    this.#latestTurn = turn;
    this.#stalledAtMs = undefined;
  }

  onIdle(withheld: readonly Turn[]): void {
    this.stop();
    const nextMarker = this.#nextMarker;
    const probe = this.#plan?.probe;
    const dueMs = withheld.reduce((ms, turn) => {
      const due = this.#dueMs(turn);
      return due > this.#elapsedMs() ? Math.min(ms, due) : ms;
    }, Infinity);
    const first = withheld.at(-1);
    const startMs = first && this.#missingStartMs(first);
    const isGated = nextMarker !== undefined && nextMarker.position <= (first?.position ?? -1);
    const [retry] = this.#retries;
    if (probe !== undefined) this.#concludeProbe(probe, nextMarker);
    else if (dueMs < Infinity) this.#runAt(dueMs, () => undefined);
    else if (retry !== undefined && !this.#continuesAfter(retry.after))
      this.#resolveRetry(retry, 0);
    else if (startMs !== undefined && !isGated) this.#withholdForStart(startMs);
    else if (retry !== undefined)
      this.#resolveRetry(retry, (nextMarker?.afterMs ?? 0) * SLOWDOWN_FACTOR);
    else if (nextMarker === undefined) this.#release();
    else if (this.#blockedCalls.length > 0) this.#blockUntilMarker(nextMarker);
    else if (withheld.length > 0) this.#withholdFor(nextMarker);
    else this.#stalledAtMs = undefined;
  }

  stop(): void {
    if (this.#stopTimer === undefined) return;
    this.#stopTimer();
    this.#stopTimer = undefined;
    this.#listener.onWait(undefined);
  }

  get #nextMarker(): Marker | undefined {
    for (
      let nextMarker = this.#markers.at(-1);
      nextMarker !== undefined;
      nextMarker = this.#markers.at(-1)
    ) {
      if (!this.#calls.wasCalled(nextMarker.key)) return nextMarker;
      this.#markers.pop();
      this.#stalledAtMs = undefined;
      this.rejoined(nextMarker.position);
    }
    return undefined;
  }

  /** When a stored outcome is due, if its run is being paced; otherwise 0. */
  #dueMs(turn: Turn): number {
    const arrivalMs = this.#nextMarker === undefined ? 0 : this.#arrivalMs(turn);
    return arrivalMs || (this.#divergenceDetector?.dueMs(turn.position, this.#elapsedMs()) ?? 0);
  }

  /** Like `#dueMs`, using only the arrival times recorded in markers. */
  #arrivalMs({ call, atMs }: Turn): number {
    const arrival = this.#arrivals.get(call.key);
    if (arrival === undefined || atMs === undefined) return 0;
    const { run, position } = arrival.marker;
    return position <= (this.#pacedPositionByRun.get(run) ?? -1) ? arrival.afterMs : 0;
  }

  #blockUntilMarker(marker: Marker): void {
    const alreadyPaced = this.#plan?.paced ?? [];
    const wasDeliveredEarly =
      (this.#firstEarlyDeliveryByRun.get(marker.run) ?? Infinity) <= marker.position;
    if (wasDeliveredEarly && !alreadyPaced.includes(marker.position)) {
      const paced = [...alreadyPaced, marker.position];
      this.#runAt(this.#stallDeadlineMs(JITTER_MS), () => this.#listener.restart(paced));
      return;
    }
    const mayBeEarly = this.#blockedCalls.some(({ call }) => call.isUnprompted);
    this.#runAt(mayBeEarly ? marker.afterMs * SLOWDOWN_FACTOR + JITTER_MS : 0, () => {
      for (const { call } of this.#blockedCalls) {
        this.#addedCalls.add(call.key);
        this.#writeMarker(`added:${this.#addedCalls.size}`, JSON.stringify(call.key));
      }
      this.#release();
    });
  }

  #withholdFor(marker: Marker): void {
    const isBinding = marker.open !== undefined && marker.position < this.#bindingUntil;
    const expectedMs =
      marker.open === undefined ? Math.min(marker.gapMs, marker.afterMs) : marker.afterMs;
    const waitMs = isBinding ? maxWaitMs(expectedMs) : expectedMs * SLOWDOWN_FACTOR + WITHHOLD_MS;
    this.#runAt(this.#stallDeadlineMs(waitMs), () => {
      this.#markers.pop();
      this.#stalledAtMs = undefined;
      if (isBinding) this.#missedMarkers.push(marker);
      else this.#markSkipped(marker);
    });
  }

  /** Only stored outcomes of parallel branches are checked, so that a deploy can remove a sequential step. */
  #missingStartMs({ call, atMs }: Turn): number | undefined {
    if (!this.#calls.isOvertaken(call) || (call.isLive && atMs === undefined)) return undefined;
    return this.#starts?.missingBefore(atMs ?? Infinity);
  }

  #withholdForStart(afterMs: number): void {
    this.#runAt(
      this.#stallDeadlineMs(Math.min(WITHHOLD_LOSER_MS, afterMs * SLOWDOWN_FACTOR + JITTER_MS)),
      () => {
        this.#starts = undefined;
        this.#stalledAtMs = undefined;
        this.#writeMarker("skipped:starts");
      },
    );
  }

  #concludeProbe({ counts }: Probe, nextMarker: Marker | undefined): void {
    const callCounts = this.#calls.counts;
    if ([...counts].every(([label, count]) => (callCounts.get(label) ?? 0) >= count)) {
      this.#listener.onProbed(true);
      return;
    }
    const endMs = Math.max(
      this.#stallDeadlineMs(JITTER_MS),
      (nextMarker?.afterMs ?? 0) * SLOWDOWN_FACTOR + JITTER_MS,
    );
    this.#runAt(endMs, () => this.#listener.onProbed(false));
  }

  #release(): void {
    const [first] = this.#blockedCalls;
    if (first === undefined || !this.allows(first.call)) return;
    if (this.#blockedCalls.some(({ after }) => this.#tryRestartPaced(after))) return;
    const [problem] = this.#blockedCalls.flatMap(
      ({ call, after }) =>
        (after && this.#divergenceDetector?.wrongBranchReason(call, after)) ?? [],
    );
    if (problem === undefined)
      for (const { release } of this.#blockedCalls.splice(0)) release(false);
    else this.#runAt(this.#stallDeadlineMs(WITHHOLD_MS), () => this.#diverge(problem));
  }

  /** @param notBeforeMs the time that a parallel branch may need to make the missing calls */
  #resolveRetry(retry: BlockedCall, notBeforeMs: number): void {
    const { after, release } = retry;
    const hasDiverged = this.#continuesAfter(after);
    const conclude = (): void => {
      if (this.#tryRestartPaced(after)) return;
      this.#retries.shift();
      release(hasDiverged);
    };
    this.#runAt(
      hasDiverged ? Math.max(notBeforeMs, this.#stallDeadlineMs(WITHHOLD_MS)) : 0,
      conclude,
    );
  }

  #continuesAfter(turn: Turn | undefined): boolean {
    return turn !== undefined && this.#divergenceDetector?.continuesAfter(turn) === true;
  }

  /** The handler may depend on a clock, which does not advance if outcomes arrive immediately. */
  #tryRestartPaced(after: Turn | undefined): boolean {
    const position = after && this.#divergenceDetector?.positionToPace(after);
    if (position === undefined) return false;
    this.#listener.restart([...(this.#plan?.paced ?? []), position]);
    return true;
  }

  #diverge(message: string): void {
    this.#listener.onDiverged(new ReplayDivergedError(message));
  }

  /** Records that later replays need not wait for this marker. */
  #markSkipped({ number }: Marker): void {
    this.#writeMarker(`skipped:${number}`);
  }

  /** These markers only save time, so a failure to store one is harmless. */
  #writeMarker(name: string, value?: string): void {
    this.#log.appendMarker(name, value).catch(() => undefined);
  }

  #stallDeadlineMs(ms: number): number {
    return (this.#stalledAtMs ??= this.#elapsedMs()) + ms;
  }

  /**
   * Calls `action` if `atMs` has passed. Otherwise `onIdle` runs again at that time, or sooner if the handler
   * continues.
   */
  #runAt(atMs: number, action: () => void): void {
    const remainingMs = atMs - this.#elapsedMs();
    if (remainingMs <= 0) {
      action();
      this.#listener.onChange();
      return;
    }
    this.#stopTimer = startTimer(remainingMs, () => this.#listener.onChange());
    this.#listener.onWait(remainingMs);
  }
}
