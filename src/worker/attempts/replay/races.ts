// Makes a race keep its winner if that branch does I/O outside its steps. A stored outcome arrives immediately in a
// replay, so the loser's would overtake the I/O.
//
// When such a race is decided, a `races:` marker records that. While a replay's race of the same key is undecided, it
// holds back the outcomes that followed the marker. The hold is limited, because a deploy may have removed the winner.
import { shortDigest } from "../mesh-requests.js";
import { monotonicMs, startTimer } from "../real-time.js";
import type { StepLog } from "../steps/step-log.js";
import type { Suspender } from "../steps/suspender.js";
import { type Call, type Calls, isStep, type RecordedCall } from "./calls.js";
import type { Turn, Turns } from "./turns.js";

/** A hold lasts this long without an outcome, plus the time that the race first took. */
const MIN_HOLD_MS = 10_000;
const MAX_HOLD_MS = 60_000;
/** These keep a marker below the size limit of a step. */
const MAX_MARKER_RACES = 1_000;
const MAX_LISTED_CALLS = 50;

interface Race {
  /** Derived from the last call before it, which is normally one of its members. */
  readonly key: string;
  readonly startedAtMs: number;
  /** How many outcomes the handler had received at its start, and how many of its calls had followed I/O. */
  readonly deliveries: number;
  readonly callsAfterIo: number;
}

/** An element of a marker. */
interface Decision {
  readonly key: string;
  /** How long the race took. */
  readonly ms: number;
  /** The digests of the open calls whose position does not show that they lost. */
  readonly open: readonly string[];
}

export class Races {
  onDecided: ((members: readonly unknown[]) => void) | undefined;
  readonly #log: StepLog;
  readonly #calls: Calls;
  readonly #turns: Turns;
  readonly #suspender: Suspender;
  readonly #undecided = new Set<Race>();
  readonly #decisions = new Map<string, Decision & { readonly position: number }>();
  readonly #previousCalls = new WeakMap<Turn, RecordedCall | undefined>();
  #lastCall = { key: "", turn: -1, races: 0 };
  #callsAfterIo = 0;
  #unwritten: Decision[] = [];
  #hold: { readonly deliveries: number; readonly stop: () => void } | undefined;

  constructor(log: StepLog, calls: Calls, turns: Turns, suspender: Suspender) {
    this.#log = log;
    this.#calls = calls;
    this.#turns = turns;
    this.#suspender = suspender;
  }

  get hasUndecided(): boolean {
    return this.#undecided.size > 0;
  }

  /** Call it once the log is loaded. */
  read(): void {
    for (const [, { position, value = "" }] of this.#log.markers("races:")) {
      for (const decision of JSON.parse(value) as Decision[])
        this.#decisions.set(decision.key, { ...decision, position });
    }
  }

  onCall({ key }: Call, followsIo: boolean): void {
    this.#lastCall = { key, turn: this.#turns.number, races: 0 };
    if (followsIo) this.#callsAfterIo += 1;
  }

  onRace(result: Promise<unknown>, members: readonly unknown[], isLibrary: () => boolean): void {
    const isNextToCall = this.#turns.isInTurn && this.#lastCall.turn === this.#turns.number;
    if (!isNextToCall && isLibrary()) return;
    const race: Race = {
      key: shortDigest(`${(this.#lastCall.races += 1)} ${this.#lastCall.key}`),
      startedAtMs: monotonicMs(),
      deliveries: this.#calls.deliveries,
      callsAfterIo: this.#callsAfterIo,
    };
    this.#undecided.add(race);
    const onDecided = (): void => {
      if (this.#undecided.delete(race)) this.#record(race);
      this.onDecided?.(members);
      this.#turns.schedule();
    };
    result.then(onDecided, onDecided);
  }

  /** Returns the value of the marker that must precede the handler's next effect, if there is one. */
  takeMarker(): string | undefined {
    return this.#unwritten.length === 0 ? undefined : JSON.stringify(this.#unwritten.splice(0));
  }

  /** Updates `isHeld` of the waiting outcomes. The run keeps its slot while any is held. */
  update(): void {
    if (this.#hold === undefined && (this.#undecided.size === 0 || this.#log.steps.length === 0))
      return;
    const races = [...this.#undecided];
    const decisions = races
      .flatMap(({ key }) => this.#decisions.get(key) ?? [])
      .sort((a, b) => a.position - b.position);
    const hasUnrecorded = races.some(
      ({ key, deliveries }) => !this.#decisions.has(key) && deliveries < this.#calls.deliveries,
    );
    const [first] = decisions;
    const listed = new Set(decisions.flatMap(({ open }) => open));
    let isBehindHeld = false;
    for (const turn of this.#turns.waiting.toReversed()) {
      const isListed = listed.size > 0 && listed.has(shortDigest(turn.call.key));
      // The held outcomes keep their order, because they may race each other.
      isBehindHeld ||=
        turn.order > (first?.position ?? Infinity) || (hasUnrecorded && this.#wouldOvertake(turn));
      // A new step may belong to the winning branch.
      turn.isHeld =
        isListed || (isBehindHeld && !(isStep(turn.call) && turn.call.stored === undefined));
    }
    const isHolding = this.#turns.waiting.some(({ isHeld }) => isHeld);
    if (!isHolding || this.#hold?.deliveries !== this.#calls.deliveries) this.#hold?.stop();
    if (isHolding && this.#hold === undefined)
      this.#startHold(Math.min(MAX_HOLD_MS, MIN_HOLD_MS + (first?.ms ?? 0)));
  }

  /** The handler has not acted on the unwritten races, so a retry runs them again. */
  close(): void {
    this.#unwritten = [];
    this.#undecided.clear();
    this.update();
  }

  #record({ key, startedAtMs, callsAfterIo }: Race): void {
    const usedIo = !this.#turns.isInTurn || callsAfterIo < this.#callsAfterIo;
    if (!usedIo || this.#calls.open.size === 0 || this.#decisions.has(key)) return;
    if (this.#unwritten.length >= MAX_MARKER_RACES) return;
    const open = [...this.#calls.open.values()]
      .filter((call) => isStep(call) || call.isSettling === true)
      .slice(0, MAX_LISTED_CALLS)
      .map((call) => shortDigest(call.key));
    this.#unwritten.push({ key, ms: Math.round(monotonicMs() - startedAtMs), open });
  }

  /**
   * A race has no marker if release 0.3 ran it, or if a deploy has changed its key. The record then shows a call that
   * was made during a wait that has only now finished, and that the replay has not reached.
   */
  #wouldOvertake(turn: Turn): boolean {
    const [calls, { stored }] = [this.#calls, turn.call];
    if (stored === undefined || turn.order < this.#log.steps.length) return false;
    if (!this.#previousCalls.has(turn))
      this.#previousCalls.set(
        turn,
        calls.recorded.findLast(({ atMs }) => atMs < (stored.finishedAtMs ?? 0)),
      );
    const previous = this.#previousCalls.get(turn);
    return (
      previous !== undefined && previous.atMs > stored.startedAtMs && !calls.wasCalled(previous.key)
    );
  }

  #startHold(limitMs: number): void {
    const ended = new Promise<void>((resolve) => {
      const stopTimer = startTimer(limitMs, () => {
        // The winning branch may be running a step that a deploy has added.
        if (!this.#suspender.hasRunningSteps) this.#undecided.clear();
        else this.#hold?.stop();
        this.update();
        this.#turns.schedule();
      });
      const stop = (): void => {
        this.#hold = undefined;
        stopTimer();
        resolve();
      };
      this.#hold = { deliveries: this.#calls.deliveries, stop };
    });
    void this.#suspender.track(() => ended);
  }
}
