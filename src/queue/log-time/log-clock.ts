// Log time is the clock that timestamps entries and against which all dates are compared. It advances from the
// last timestamp at the monotonic clock's rate, and slews toward real time. It never moves backward or stops,
// and it steps forward only when RealTime accepts a jump.
//
// A follower extrapolates from the latest timestamp that it has applied, so it can take over immediately.
import type { Clocks } from "./clocks.js";
import {
  type ClockSample,
  middleOfMajority,
  PeerClocks,
  MAX_STEP_MS,
  RealTime,
  type RejectedJump,
} from "./real-time.js";

/** The minimum and maximum rates of log time while it slews toward real time. */
export const SLOWEST = 0.8;
export const FASTEST = 1.25;
/** Interval between wall clock checks. In between, log time follows the monotonic clock. */
const LOOK_MS = 50;

export interface LogClockParts {
  readonly nodeId: string;
  readonly clocks: Clocks;
  /** The nodes whose clocks count, including this one. */
  readonly voters: () => readonly string[];
  /** Called once for each event. */
  readonly tell: (event: ClockEvent) => void;
}

export type ClockEvent =
  /** The clocks jumped, and the jump is not accepted yet. */
  | ({ readonly kind: "refused" } & RejectedJump)
  /** Real time differs from log time by `byMs`, for example after the mesh was shut down. */
  | { readonly kind: "confirmed"; readonly byMs: number }
  /** A jump was accepted. */
  | { readonly kind: "followed"; readonly byMs: number }
  /** A node's clock is far from the accepted real time. */
  | { readonly kind: "astray"; readonly nodeId: string; readonly aheadMs: number }
  | { readonly kind: "right-again"; readonly nodeId: string };

/** How log time compares with the nodes' clocks, as seen by the leader. */
export interface LogTimeState {
  readonly nowMs: number;
  /** How far log time is ahead of the accepted real time. Negative if it is behind. */
  readonly aheadMs: number;
  /** The number of jumps that were not accepted immediately, since the process started. */
  readonly refusedJumps: number;
  readonly rejectedJump: RejectedJump | undefined;
  /** How far ahead each outlier clock is, by node. */
  readonly astray: ReadonlyMap<string, number>;
}

interface Term {
  logMs: number;
  /** The monotonic time that corresponds to `logMs`. */
  atMs: number;
  lookedAtMs: number;
}

export class LogClock {
  readonly #parts: LogClockParts;
  readonly #peers = new PeerClocks();
  #stampMs = 0;
  /** The monotonic time at which the latest timestamp was applied. */
  #stampedAtMs: number;
  /** Undefined while this node does not lead. */
  #term: Term | undefined;
  /** Created when this process first becomes the leader. */
  #realTime: RealTime | undefined;
  #refusedJumps = 0;
  /** Outlier clocks by node. Bounded by the number of voters. */
  #astray: ReadonlyMap<string, number> = new Map();

  constructor(parts: LogClockParts) {
    this.#parts = parts;
    this.#stampedAtMs = parts.clocks.monotonicMs();
  }

  /** Log time in whole milliseconds since the epoch. It never decreases while this node leads. */
  now(): number {
    const atMs = this.#parts.clocks.monotonicMs();
    const term = this.#term;
    if (term === undefined) return Math.floor(this.#followedMs(atMs));
    if (atMs - term.lookedAtMs >= LOOK_MS) this.#look(term, atMs);
    else advance(term, atMs, this.#realOffsetMs());
    return Math.floor(term.logMs);
  }

  /** Records the timestamp of an applied entry or snapshot. */
  applied(stampMs: number): void {
    if (stampMs <= this.#stampMs) return;
    this.#stampMs = stampMs;
    this.#stampedAtMs = this.#parts.clocks.monotonicMs();
  }

  /** Call when this node becomes the leader and has applied all earlier entries. */
  begin(): void {
    const atMs = this.#parts.clocks.monotonicMs();
    const logMs = this.#courseMs(atMs);
    // A mesh without any timestamps starts from the wall clock.
    const beginsMs = this.#stampMs === 0 ? this.#parts.clocks.wallMs() : logMs;
    this.#realTime ??= new RealTime(beginsMs - atMs);
    const term = { logMs, atMs, lookedAtMs: atMs };
    this.#term = term;
    this.#look(term, atMs);
    // This term has no timestamps yet, so step to an undisputed real time instead of slewing.
    if (this.#realTime.rejectedJump === undefined) this.#catchUp(term);
  }

  /** Call when this node stops leading. */
  end(): void {
    this.#term = undefined;
    this.#astray = new Map();
  }

  /** Records a clock sample from a peer. */
  heard(peer: string, sample: ClockSample): void {
    this.#peers.note(peer, sample, this.#parts.clocks.monotonicMs());
  }

  /** Undefined if this node is not the leader. */
  state(): LogTimeState | undefined {
    const nowMs = this.now();
    const term = this.#term;
    if (term === undefined) return undefined;
    return {
      nowMs,
      aheadMs: Math.round(term.logMs - term.atMs - this.#realOffsetMs()),
      refusedJumps: this.#refusedJumps,
      rejectedJump: this.#realTime?.rejectedJump,
      astray: this.#astray,
    };
  }

  /**
   * How many milliseconds a node's clock is ahead of the accepted real time. Undefined if there is no recent
   * sample or this node is not the leader.
   */
  clockAheadMs(nodeId: string): number | undefined {
    if (this.#term === undefined) return undefined;
    const offsetMs = this.#offsetMs(nodeId, this.#parts.clocks.monotonicMs());
    return offsetMs === undefined ? undefined : Math.round(offsetMs - this.#realOffsetMs());
  }

  /** Log time on a follower. Falls back to the wall clock if nothing has been timestamped yet. */
  #followedMs(atMs: number): number {
    return this.#stampMs === 0 ? this.#parts.clocks.wallMs() : this.#courseMs(atMs);
  }

  /** Extrapolates from the latest timestamp, using only the monotonic clock. */
  #courseMs(atMs: number): number {
    return this.#stampMs + Math.max(0, atMs - this.#stampedAtMs);
  }

  #realOffsetMs(): number {
    return this.#realTime?.offsetMs ?? 0;
  }

  #offsetMs(nodeId: string, atMs: number): number | undefined {
    const { clocks } = this.#parts;
    if (nodeId === this.#parts.nodeId) return clocks.wallMs() - atMs;
    return this.#peers.offsetMs(nodeId, atMs);
  }

  #look(term: Term, atMs: number): void {
    const { clocks, voters, tell } = this.#parts;
    const ids = voters();
    const known = new Map<string, number>();
    for (const id of ids) {
      const offsetMs = this.#offsetMs(id, atMs);
      if (offsetMs !== undefined) known.set(id, offsetMs);
    }
    advance(term, atMs, this.#realOffsetMs());
    term.lookedAtMs = atMs;
    const isAlone = ids.length === 1;
    const change = this.#realTime?.look(atMs, {
      ownMs: clocks.wallMs() - atMs,
      majority: middleOfMajority([...known.values()], ids.length),
      isAlone,
    });
    if (change?.kind === "refused") {
      this.#refusedJumps += 1;
      tell({ kind: "refused", ...change.jump });
    } else if (change !== undefined && change.kind !== "none") {
      this.#catchUp(term);
      if (Math.abs(change.byMs) > MAX_STEP_MS) tell(change);
    }
    // A single node has nothing to compare with, so only its jumps are reported.
    if (!isAlone) this.#compare(known);
  }

  /** Reports clocks that have become outliers or have recovered. */
  #compare(known: ReadonlyMap<string, number>): void {
    const astray = new Map<string, number>();
    for (const [nodeId, offsetMs] of known) {
      const aheadMs = Math.round(offsetMs - this.#realOffsetMs());
      if (Math.abs(aheadMs) > MAX_STEP_MS) astray.set(nodeId, aheadMs);
    }
    for (const [nodeId, aheadMs] of astray) {
      if (!this.#astray.has(nodeId)) this.#parts.tell({ kind: "astray", nodeId, aheadMs });
    }
    for (const nodeId of this.#astray.keys()) {
      if (known.has(nodeId) && !astray.has(nodeId)) {
        this.#parts.tell({ kind: "right-again", nodeId });
      }
    }
    this.#astray = astray;
  }

  /** Steps log time forward if it is behind real time. */
  #catchUp(term: Term): void {
    term.logMs = Math.max(term.logMs, term.atMs + this.#realOffsetMs());
  }
}

/** Advances log time to the monotonic time `atMs`, slewing toward real time. */
function advance(term: Term, atMs: number, realOffsetMs: number): void {
  const passedMs = Math.max(0, atMs - term.atMs);
  const missingMs = atMs + realOffsetMs - term.logMs;
  term.logMs += Math.min(Math.max(missingMs, passedMs * SLOWEST), passedMs * FASTEST);
  term.atMs = Math.max(term.atMs, atMs);
}

// Descriptions of clock problems for operators.

const UNITS: readonly (readonly [name: string, ms: number])[] = [
  ["days", 86_400_000],
  ["hours", 3_600_000],
  ["minutes", 60_000],
];

/** Describes the current clock problems. Empty if there are none. */
export function logTimeReasons({ aheadMs, rejectedJump, astray }: LogTimeState): string[] {
  const reasons: string[] = [];
  if (rejectedJump !== undefined) {
    const { byMs, heldMs } = rejectedJump;
    reasons.push(
      `the clocks were set ${direction(byMs)} by ${duration(byMs)}; log time ignores the change unless it lasts for ${duration(heldMs)}`,
    );
  }
  for (const [nodeId, byMs] of astray) {
    const way = byMs > 0 ? "ahead" : "behind";
    reasons.push(
      `the clock of node ${nodeId} is ${duration(byMs)} ${way} and is being ignored: correct it`,
    );
  }
  if (aheadMs > MAX_STEP_MS) {
    reasons.push(
      `log time is ${duration(aheadMs)} ahead of real time and runs slower until they match`,
    );
  }
  return reasons;
}

/** Formats a duration, such as "400 days", "3 minutes" or "59 seconds". */
export function duration(ms: number): string {
  const whole = Math.abs(ms);
  // Use a unit only from two upward, because "90 seconds" is more precise than "1 minute".
  const [name, unitMs] = UNITS.find(([, one]) => whole >= 2 * one) ?? ["seconds", 1_000];
  return `${Math.round(whole / unitMs)} ${name}`;
}

function direction(byMs: number): string {
  return byMs > 0 ? "forward" : "back";
}
