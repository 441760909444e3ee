// Log time is the clock that timestamps entries and against which all dates are compared. It advances from the
// last timestamp at the monotonic clock's rate, and slews toward real time. It never moves backward or stops,
// and it steps forward only when RealTime accepts a jump.
//
// A follower extrapolates from the latest timestamp that it has applied, so it can take over immediately.
import type { Clocks } from "./clocks.js";
import {
  type ClockSample,
  medianOfMajority,
  PeerClocks,
  MAX_STEP_MS,
  RealTime,
  type RejectedJump,
} from "./real-time.js";

/** The minimum and maximum rates of log time while it slews toward real time. */
export const MIN_SLEW_RATE = 0.8;
export const MAX_SLEW_RATE = 1.25;
/** Interval between wall clock checks. In between, log time follows the monotonic clock. */
const CHECK_INTERVAL_MS = 50;

export interface LogClockParts {
  readonly nodeId: string;
  readonly clocks: Clocks;
  /** The nodes whose clocks count, including this one. */
  readonly voters: () => readonly string[];
  /** Called once for each event. */
  readonly onEvent: (event: ClockEvent) => void;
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
  readonly rejectedJumpCount: number;
  readonly rejectedJump: RejectedJump | undefined;
  /** How far ahead each outlier clock is, by node. */
  readonly outliers: ReadonlyMap<string, number>;
}

interface LeaderTerm {
  logMs: number;
  /** The monotonic time that corresponds to `logMs`. */
  atMs: number;
  checkedAtMs: number;
}

export class LogClock {
  readonly #parts: LogClockParts;
  readonly #peers = new PeerClocks();
  #timestampMs = 0;
  /** The monotonic time at which the latest timestamp was applied. */
  #timestampAppliedAtMs: number;
  /** Undefined while this node does not lead. */
  #leaderTerm: LeaderTerm | undefined;
  /** Created when this process first becomes the leader. */
  #realTime: RealTime | undefined;
  #rejectedJumpCount = 0;
  /** Outlier clocks by node. Bounded by the number of voters. */
  #outliers: ReadonlyMap<string, number> = new Map();

  constructor(parts: LogClockParts) {
    this.#parts = parts;
    this.#timestampAppliedAtMs = parts.clocks.monotonicMs();
  }

  /** Log time in whole milliseconds since the epoch. It never decreases while this node leads. */
  now(): number {
    const atMs = this.#parts.clocks.monotonicMs();
    const term = this.#leaderTerm;
    if (term === undefined) return Math.floor(this.#followerNowMs(atMs));
    if (atMs - term.checkedAtMs >= CHECK_INTERVAL_MS) this.#checkClocks(term, atMs);
    else advance(term, atMs, this.#realOffsetMs());
    return Math.floor(term.logMs);
  }

  /** Records the timestamp of an applied entry or snapshot. */
  recordTimestamp(timestampMs: number): void {
    if (timestampMs <= this.#timestampMs) return;
    this.#timestampMs = timestampMs;
    this.#timestampAppliedAtMs = this.#parts.clocks.monotonicMs();
  }

  /** Call when this node becomes the leader and has applied all earlier entries. */
  startLeading(): void {
    const atMs = this.#parts.clocks.monotonicMs();
    const logMs = this.#extrapolateMs(atMs);
    // A mesh without any timestamps starts from the wall clock.
    const startMs = this.#timestampMs === 0 ? this.#parts.clocks.wallMs() : logMs;
    this.#realTime ??= new RealTime(startMs - atMs);
    const term = { logMs, atMs, checkedAtMs: atMs };
    this.#leaderTerm = term;
    this.#checkClocks(term, atMs);
    // This term has no timestamps yet, so step to an undisputed real time instead of slewing.
    if (this.#realTime.rejectedJump === undefined) this.#catchUp(term);
  }

  /** Call when this node stops leading. */
  stopLeading(): void {
    this.#leaderTerm = undefined;
    this.#outliers = new Map();
  }

  /** Records a clock sample from a peer. */
  recordPeerSample(peer: string, sample: ClockSample): void {
    this.#peers.record(peer, sample, this.#parts.clocks.monotonicMs());
  }

  /** Undefined if this node is not the leader. */
  state(): LogTimeState | undefined {
    const nowMs = this.now();
    const term = this.#leaderTerm;
    if (term === undefined) return undefined;
    return {
      nowMs,
      aheadMs: Math.round(term.logMs - term.atMs - this.#realOffsetMs()),
      rejectedJumpCount: this.#rejectedJumpCount,
      rejectedJump: this.#realTime?.rejectedJump,
      outliers: this.#outliers,
    };
  }

  /**
   * How many milliseconds a node's clock is ahead of the accepted real time. Undefined if there is no recent
   * sample or this node is not the leader.
   */
  clockAheadMs(nodeId: string): number | undefined {
    if (this.#leaderTerm === undefined) return undefined;
    const offsetMs = this.#offsetMs(nodeId, this.#parts.clocks.monotonicMs());
    return offsetMs === undefined ? undefined : Math.round(offsetMs - this.#realOffsetMs());
  }

  /** Log time on a follower. Falls back to the wall clock if nothing has been timestamped yet. */
  #followerNowMs(atMs: number): number {
    return this.#timestampMs === 0 ? this.#parts.clocks.wallMs() : this.#extrapolateMs(atMs);
  }

  /** Extrapolates from the latest timestamp, using only the monotonic clock. */
  #extrapolateMs(atMs: number): number {
    return this.#timestampMs + Math.max(0, atMs - this.#timestampAppliedAtMs);
  }

  #realOffsetMs(): number {
    return this.#realTime?.offsetMs ?? 0;
  }

  #offsetMs(nodeId: string, atMs: number): number | undefined {
    const { clocks } = this.#parts;
    if (nodeId === this.#parts.nodeId) return clocks.wallMs() - atMs;
    return this.#peers.offsetMs(nodeId, atMs);
  }

  #checkClocks(term: LeaderTerm, atMs: number): void {
    const { clocks, voters, onEvent } = this.#parts;
    const ids = voters();
    const offsets = new Map<string, number>();
    for (const id of ids) {
      const offsetMs = this.#offsetMs(id, atMs);
      if (offsetMs !== undefined) offsets.set(id, offsetMs);
    }
    advance(term, atMs, this.#realOffsetMs());
    term.checkedAtMs = atMs;
    const isSoleVoter = ids.length === 1;
    const change = this.#realTime?.update(atMs, {
      localOffsetMs: clocks.wallMs() - atMs,
      majority: medianOfMajority([...offsets.values()], ids.length),
      isSoleVoter,
    });
    if (change?.kind === "refused") {
      this.#rejectedJumpCount += 1;
      onEvent({ kind: "refused", ...change.jump });
    } else if (change !== undefined && change.kind !== "none") {
      this.#catchUp(term);
      if (Math.abs(change.byMs) > MAX_STEP_MS) onEvent(change);
    }
    // A single node has nothing to compare with, so only its jumps are reported.
    if (!isSoleVoter) this.#updateOutliers(offsets);
  }

  /** Reports clocks that have become outliers or have recovered. */
  #updateOutliers(offsets: ReadonlyMap<string, number>): void {
    const outliers = new Map<string, number>();
    for (const [nodeId, offsetMs] of offsets) {
      const aheadMs = Math.round(offsetMs - this.#realOffsetMs());
      if (Math.abs(aheadMs) > MAX_STEP_MS) outliers.set(nodeId, aheadMs);
    }
    for (const [nodeId, aheadMs] of outliers) {
      if (!this.#outliers.has(nodeId)) this.#parts.onEvent({ kind: "astray", nodeId, aheadMs });
    }
    for (const nodeId of this.#outliers.keys()) {
      if (offsets.has(nodeId) && !outliers.has(nodeId)) {
        this.#parts.onEvent({ kind: "right-again", nodeId });
      }
    }
    this.#outliers = outliers;
  }

  /** Steps log time forward if it is behind real time. */
  #catchUp(term: LeaderTerm): void {
    term.logMs = Math.max(term.logMs, term.atMs + this.#realOffsetMs());
  }
}

/** Advances log time to the monotonic time `atMs`, slewing toward real time. */
function advance(term: LeaderTerm, atMs: number, realOffsetMs: number): void {
  const elapsedMs = Math.max(0, atMs - term.atMs);
  const gapMs = atMs + realOffsetMs - term.logMs;
  term.logMs += Math.min(Math.max(gapMs, elapsedMs * MIN_SLEW_RATE), elapsedMs * MAX_SLEW_RATE);
  term.atMs = Math.max(term.atMs, atMs);
}

// Descriptions of clock problems for operators.

const UNITS: readonly (readonly [name: string, ms: number])[] = [
  ["days", 86_400_000],
  ["hours", 3_600_000],
  ["minutes", 60_000],
];

/** Describes the current clock problems. Empty if there are none. */
export function logTimeReasons({ aheadMs, rejectedJump, outliers }: LogTimeState): string[] {
  const reasons: string[] = [];
  if (rejectedJump !== undefined) {
    const { byMs, requiredMs } = rejectedJump;
    reasons.push(
      `the clocks were set ${direction(byMs)} by ${formatDuration(byMs)}; log time ignores the change unless it lasts for ${formatDuration(requiredMs)}`,
    );
  }
  for (const [nodeId, byMs] of outliers) {
    const side = byMs > 0 ? "ahead" : "behind";
    reasons.push(
      `the clock of node ${nodeId} is ${formatDuration(byMs)} ${side} and is being ignored: correct it`,
    );
  }
  if (aheadMs > MAX_STEP_MS) {
    reasons.push(
      `log time is ${formatDuration(aheadMs)} ahead of real time and runs slower until they match`,
    );
  }
  return reasons;
}

/** Formats a duration, such as "400 days", "3 minutes" or "59 seconds". */
export function formatDuration(ms: number): string {
  const absoluteMs = Math.abs(ms);
  // Use a unit only from two upward, because "90 seconds" is more precise than "1 minute".
  const [name, unitMs] = UNITS.find(([, candidateMs]) => absoluteMs >= 2 * candidateMs) ?? [
    "seconds",
    1_000,
  ];
  return `${Math.round(absoluteMs / unitMs)} ${name}`;
}

function direction(byMs: number): string {
  return byMs > 0 ? "forward" : "back";
}
