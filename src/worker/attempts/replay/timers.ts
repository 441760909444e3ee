// Makes a race against a native timer keep its winner.
//
// When a timer of the handler fires, a `timers:` marker records that, with the calls and timers that were open.
// A replay holds those back while it has a matching timer that has not fired. Without one, nothing is held.
import { shortDigest } from "../mesh-requests.js";
import { monotonicMs } from "../real-time.js";
import type { StepLog } from "../steps/step-log.js";
import type { TimerListener } from "../steps/timer-hook.js";
import type { Call, Calls } from "./calls.js";
import type { Turn, Turns } from "./turns.js";
import { UnobservedRaces } from "./unobserved-races.js";

export interface Timer {
  readonly delayMs: number;
  /** Its number among the timers of this run that have the same delay. */
  readonly ordinal: number;
  readonly dueMs: number;
  /** How many outcomes the handler had received at its start. */
  readonly deliveries: number;
  readonly isLibrary: boolean;
  /** The keys of the calls directly before and after its start, in the same turn. */
  readonly neighbors: string[];
  /** The same in every run of unchanged code. It is set when that turn ends. */
  key: string;
  /** The orders of its firings in earlier runs. */
  orders: readonly number[];
  /** Set while it is due and waits for its turn. */
  fire?: () => boolean;
}

/** An element of a marker. */
interface Entry {
  /** The keys of the open calls and timers. A key is listed again only if its outcome precedes the marker. */
  readonly open: readonly string[];
  readonly fired?: Pick<Timer, "key" | "delayMs" | "ordinal" | "neighbors" | "isLibrary">;
}

type Firing = NonNullable<Entry["fired"]> & { readonly order: number; readonly fence: number };

/** Keeps a marker below the size limit of a step. */
const MAX_MARKER_KEYS = 1_000;
/** Later timers of a run are not observed, which limits its memory. */
const MAX_TIMERS = 100_000;

export class Timers {
  /** The timers that have neither fired nor been cleared, oldest first. */
  readonly live = new Set<Timer>();
  readonly unobserved: UnobservedRaces;
  readonly #log: StepLog;
  readonly #calls: Calls;
  readonly #turns: Turns;
  /** The current turn's latest call, its timers, and those of them that no call has followed. */
  #turn: { call?: Call; timers: Timer[]; trailing: Timer[] } = { timers: [], trailing: [] };
  readonly #counts = new Map<string, number>();
  /** The live timers that are due and wait for their turn. */
  readonly #deferred = new Set<Timer>();
  readonly #keys = new Set<string>();
  readonly #firedDelays = new Set<number>();
  #unwritten: Entry[] = [];
  /** For each listed key, the orders of the first and the last entry that lists it. */
  readonly #listed = new Map<string, { readonly first: number; readonly last: number }>();
  /** The firings of earlier runs, in order. */
  readonly #firings: Firing[] = [];

  constructor(log: StepLog, calls: Calls, turns: Turns) {
    this.#log = log;
    this.#calls = calls;
    this.#turns = turns;
    this.unobserved = new UnobservedRaces(log, calls);
  }

  /** Call it once the log is loaded. */
  read(): void {
    for (const [, { position, fence, value = "[]" }] of this.#log.markers("timers:")) {
      (JSON.parse(value) as Entry[]).forEach(({ open, fired }, index, { length }) => {
        const order = position + index / length;
        for (const key of open) this.#list(key, order);
        if (fired !== undefined) this.#firings.push({ ...fired, order, fence });
      });
    }
    this.unobserved.read();
    for (const timer of this.live) this.#match(timer);
  }

  onCall(call: Call): void {
    this.#turn.call = call;
    for (const { neighbors } of this.#turn.trailing.splice(0)) neighbors.push(call.key);
  }

  onTimer(delayMs: number, isLibrary: boolean): TimerListener | undefined {
    if (this.#keys.size >= MAX_TIMERS) return undefined;
    this.#turns.enter();
    const { call, timers, trailing } = this.#turn;
    const neighbors = call === undefined ? [] : [call.key];
    const timer: Timer = {
      delayMs,
      ordinal: this.#count(String(delayMs)),
      dueMs: monotonicMs() + delayMs,
      deliveries: this.#calls.deliveries,
      isLibrary,
      neighbors,
      key: "",
      orders: [],
    };
    timers.push(timer);
    trailing.push(timer);
    this.live.add(timer);
    return {
      onDue: (fire) => {
        timer.fire = fire;
        if (!this.live.has(timer)) fire();
        else if (this.#mustWait(timer)) this.#deferred.add(timer);
        else this.#fire(timer);
      },
      onCleared: () => this.#remove(timer),
    };
  }

  /** Names the timers of the turn that has ended, and fires one whose turn has come. Returns whether it did. */
  advance(): boolean {
    const { timers } = this.#turn;
    this.#turn = { timers: [], trailing: [] };
    for (const timer of timers) this.#name(timer);
    for (const timer of timers) if (this.live.has(timer)) this.#match(timer);
    const next = [...this.#deferred]
      .sort((a, b) => (a.orders[0] ?? Infinity) - (b.orders[0] ?? Infinity) || a.dueMs - b.dueMs)
      .find((timer) => !this.#mustWait(timer));
    if (next !== undefined) this.#fire(next);
    return next !== undefined;
  }

  /** A live timer that must fire before this outcome is delivered. */
  blockerOf({ call, order }: Turn, among: Iterable<Timer> = this.live): Timer | undefined {
    if (this.live.size === 0) return undefined;
    return (
      this.#firedWhileOpen(call.key, order, among) ?? this.unobserved.winnerOver(call, order, among)
    );
  }

  /** Whether a marker lists the call as open. */
  isListed({ key }: Call): boolean {
    return this.#listed.has(key) || this.unobserved.isListed(key);
  }

  /** Records that these calls or timers are open. */
  recordOpen(keys: string[], fired?: Entry["fired"]): void {
    for (const key of keys) if (!this.#listed.has(key)) this.#list(key, Infinity);
    while (keys.length > MAX_MARKER_KEYS)
      this.#unwritten.push({ open: keys.splice(0, MAX_MARKER_KEYS) });
    if (fired !== undefined) this.#unwritten.push({ open: keys, fired });
    else if (keys.length > 0) this.#unwritten.push({ open: keys });
  }

  /** Returns the values of the markers that must precede the handler's next effect. */
  takeMarkers(): string[] {
    const markers: Entry[][] = [];
    let keyCount = Infinity;
    for (const entry of this.#unwritten.splice(0)) {
      const size = entry.open.length + (entry.fired?.neighbors.length ?? 0) + 1;
      if ((keyCount += size) > MAX_MARKER_KEYS) {
        markers.push([]);
        keyCount = size;
      }
      markers.at(-1)?.push(entry);
    }
    return markers.map((entries) => JSON.stringify(entries));
  }

  /** Releases every timer. The handler has not acted on the unwritten firings, so a retry runs their races again. */
  close(): void {
    this.#unwritten = [];
    for (const { fire } of this.live) if (fire !== undefined) queueMicrotask(fire);
    this.live.clear();
    this.#deferred.clear();
  }

  #name(timer: Timer): void {
    const { neighbors, delayMs } = timer;
    const isAlone = neighbors.length === 0;
    // Like an interval, a heartbeat loop counts once. Otherwise a replay would wait for every beat.
    const isRepeat = isAlone && !this.#turns.isPrompted && this.#firedDelays.has(delayMs);
    if (isRepeat && this.#calls.open.size > 0) this.live.delete(timer);
    const name = JSON.stringify([delayMs, isAlone ? this.#calls.lastDelivered?.key : neighbors]);
    timer.key = shortDigest(`${name}${this.#count(name)}`);
    this.#keys.add(timer.key);
  }

  #count(name: string): number {
    const count = (this.#counts.get(name) ?? 0) + 1;
    this.#counts.set(name, count);
    return count;
  }

  #list(key: string, order: number): void {
    this.#listed.set(key, {
      first: Math.min(order, this.#listed.get(key)?.first ?? order),
      last: order,
    });
  }

  /** A deploy or a guard can change a timer's neighbors, and jitter can change its delay. */
  #match(timer: Timer): void {
    const listedAt = this.#listed.get(timer.key)?.first ?? Infinity;
    const matches = (firing: Firing): boolean => {
      const { key, order, delayMs, neighbors, isLibrary, ordinal } = firing;
      if (key === timer.key) return true;
      if (listedAt <= order || this.#keys.has(key) || isLibrary !== timer.isLibrary) return false;
      const sharedCount = neighbors.filter((call) => timer.neighbors.includes(call)).length;
      if (delayMs !== timer.delayMs)
        return sharedCount > 0 && neighbors.join() === timer.neighbors.join();
      if (sharedCount > 0 || ordinal !== timer.ordinal) return sharedCount > 0;
      // A timer next to a step that the same run knew is another one, which a guard has moved to this ordinal.
      const { fence } = this.#firings.findLast((other) => other.key === key) ?? firing;
      const isOnly = this.#firings.every((other) => other.delayMs !== delayMs || other.key === key);
      return (
        isOnly ||
        !this.#calls.recorded.some(
          (call) => call.step.fence <= fence && timer.neighbors.includes(call.key),
        )
      );
    };
    timer.orders = this.#firings.filter(matches).map(({ order }) => order);
  }

  /** @param order when the call or timer finished */
  #firedWhileOpen(
    key: string,
    order: number,
    among: Iterable<Timer> = this.live,
  ): Timer | undefined {
    const listed = this.#listed.get(key);
    if (listed === undefined) return undefined;
    const wasOpen = (at: number): boolean =>
      listed.first <= at && (at < order || at <= listed.last);
    for (const timer of among) if (timer.key !== key && timer.orders.some(wasOpen)) return timer;
    return undefined;
  }

  /** A timer must not beat a stored outcome only because the replay has delayed that outcome. */
  #mustWait(timer: Timer): boolean {
    // Other tasks may depend on such a timer.
    if (timer.isLibrary && timer.neighbors.length === 0) return false;
    if (this.#log.isLoading) return true;
    const [order = Infinity] = timer.orders;
    const stored = this.#turns.waiting.filter(
      ({ call, isHeld, isEarly }) =>
        call.stored !== undefined && isHeld !== true && isEarly !== true,
    );
    const first = stored.at(-1);
    const blocks = (turn: Turn): boolean => this.blockerOf(turn, [timer]) !== undefined;
    const earlier = this.#firedWhileOpen(timer.key, order);
    // The timer that holds the first outcome waits only for one that is not due, so no cycle can form.
    if (first !== undefined && blocks(first))
      return earlier !== undefined && earlier.fire === undefined;
    if ((earlier?.orders[0] ?? Infinity) < order) return true;
    if (first === undefined) return false;
    const isEarlier = order < (this.blockerOf(first)?.orders[0] ?? -Infinity);
    return (
      !isEarlier || stored.some((turn) => timer.neighbors.includes(turn.call.key) && !blocks(turn))
    );
  }

  #fire(timer: Timer): void {
    const { key, delayMs, ordinal, neighbors, isLibrary } = timer;
    this.#remove(timer);
    this.#turns.enter();
    const rivals = [...this.#calls.open.values()].filter(({ stored }) => stored === undefined);
    // Timers keep their order by themselves unless a call is open or has finished between their starts.
    const isContested =
      rivals.length > 0 || timer.deliveries < this.#calls.deliveries || this.#listed.has(key);
    const others = isContested ? [...this.live] : [];
    const twins = others.filter((other) => other.delayMs === delayMs);
    const unlisted = rivals.filter(
      (call) => call.isSettling === true || !this.#listed.has(call.key),
    );
    // It is the uncleared timeout of an earlier call if each open call has a newer timer of the same length.
    const isSuperseded =
      twins.length > 0 &&
      rivals.every(
        (call) =>
          !neighbors.includes(call.key) && twins.some((twin) => twin.neighbors.includes(call.key)),
      );
    // A timer that started after a later outcome starts sooner in a replay, and could overtake this one.
    const hasRivals =
      rivals.length > 0 ||
      others.some((other) => other.deliveries > timer.deliveries) ||
      this.#listed.has(key);
    const callBefore = this.#turn.call;
    // A timer that wakes no code is housekeeping, unless the handler set it next to a call, as a deadline.
    const hasEffect = timer.fire?.() === true || this.#turn.call !== callBefore;
    if (!hasEffect && (isLibrary || neighbors.length === 0)) return;
    this.#firedDelays.add(delayMs);
    const isRecorded = timer.orders.some((order) =>
      rivals.every((call) => (this.#listed.get(call.key)?.first ?? Infinity) <= order),
    );
    if (isRecorded || isSuperseded || !hasRivals) return;
    const open = [...others.filter((other) => !this.#listed.has(other.key)), ...unlisted];
    const fired = { key, delayMs, ordinal, neighbors, isLibrary };
    this.recordOpen(
      open.map((one) => one.key),
      fired,
    );
  }

  #remove(timer: Timer): void {
    this.#deferred.delete(timer);
    if (this.live.delete(timer)) this.#turns.schedule();
  }
}
