// The leader's estimate of real time: the median of a majority's clocks. A jump is accepted only after it has
// persisted for a while. The estimate is stored as an offset from the monotonic clock.

/** A clock change or error larger than this is not accepted immediately. */
export const MAX_STEP_MS = 60_000;
/**
 * How long a jump must persist if a majority shows it. All nodes may have slept, or may share one machine's
 * clock.
 */
const MAJORITY_JUMP_DELAY_MS = 10_000;
/** How long a jump must persist if no majority can confirm it. */
const UNCONFIRMED_JUMP_DELAY_MS = 60_000;

/** The voters' clock offsets. */
export interface ClockView {
  /** The offset of this node's clock. */
  readonly localOffsetMs: number;
  /** Undefined until a majority of the clocks is known. */
  readonly majority: MedianOffsets | undefined;
  /** Whether this node is the only voter. */
  readonly isSoleVoter: boolean;
}

/** A jump that has not been accepted yet. */
export interface RejectedJump {
  readonly byMs: number;
  /** How long it must persist to be accepted. */
  readonly requiredMs: number;
}

export type RealTimeChange =
  | { readonly kind: "none" }
  /** The first reading from a majority. If it is ahead, log time steps to it. */
  | { readonly kind: "confirmed"; readonly byMs: number }
  | { readonly kind: "refused"; readonly jump: RejectedJump }
  /** A jump was accepted. If it is forward, log time steps to it. */
  | { readonly kind: "followed"; readonly byMs: number };

export class RealTime {
  #offsetMs: number;
  /** Whether a majority of the clocks has been sampled. The first such reading is accepted without delay. */
  #isConfirmed = false;
  #pendingJump: { readonly offsetMs: number; readonly sinceMs: number } | undefined;
  #rejectedJump: RejectedJump | undefined;

  /** @param initialOffsetMs the initial offset, extrapolated from the log */
  constructor(initialOffsetMs: number) {
    this.#offsetMs = initialOffsetMs;
  }

  get offsetMs(): number {
    return this.#offsetMs;
  }

  get rejectedJump(): RejectedJump | undefined {
    return this.#rejectedJump;
  }

  /** @param nowMs monotonic time */
  update(nowMs: number, { localOffsetMs, majority, isSoleVoter }: ClockView): RealTimeChange {
    const { lowMs, highMs } = majority ?? { lowMs: localOffsetMs, highMs: localOffsetMs };
    // If the two middle clocks differ, an estimate that lies between them stays unchanged.
    const offsetMs = Math.min(Math.max(this.#offsetMs, lowMs), highMs);
    const byMs = offsetMs - this.#offsetMs;
    if (!this.#isConfirmed && majority !== undefined) {
      this.#isConfirmed = true;
      this.#accept(offsetMs);
      return { kind: "confirmed", byMs };
    }
    if (Math.abs(byMs) <= MAX_STEP_MS) {
      this.#accept(offsetMs);
      return { kind: "none" };
    }
    const requiredMs =
      majority === undefined || isSoleVoter ? UNCONFIRMED_JUMP_DELAY_MS : MAJORITY_JUMP_DELAY_MS;
    const pendingJump = this.#pendingJump;
    this.#rejectedJump = { byMs, requiredMs };
    if (pendingJump === undefined || Math.abs(pendingJump.offsetMs - offsetMs) > MAX_STEP_MS) {
      this.#pendingJump = { offsetMs, sinceMs: nowMs };
      return { kind: "refused", jump: this.#rejectedJump };
    }
    if (nowMs - pendingJump.sinceMs < requiredMs) return { kind: "none" };
    this.#accept(offsetMs);
    return { kind: "followed", byMs };
  }

  #accept(offsetMs: number): void {
    this.#offsetMs = offsetMs;
    this.#pendingJump = undefined;
    this.#rejectedJump = undefined;
  }
}

// Peer clocks are stored as offsets from this process's monotonic clock, so that a sample stays useful as it
// ages.

/** Older samples are discarded. */
const MAX_SAMPLE_AGE_MS = 15_000;
/** For this long, a sample is kept in preference to less precise ones that agree with it. */
const PREFER_PRECISE_MS = 5_000;
/** A sample's error is up to half its round trip, so slower samples are discarded. */
const MAX_ROUND_TRIP_MS = 20_000;

/** A reading of a peer's clock. */
export interface ClockSample {
  /** The peer's wall clock when it sent the sample, in milliseconds since the epoch. */
  readonly wallMs: number;
  readonly roundTripMs: number;
}

interface Measurement {
  readonly offsetMs: number;
  readonly roundTripMs: number;
  readonly atMs: number;
}

export class PeerClocks {
  /** Bounded by the number of peers sampled within `MAX_SAMPLE_AGE_MS`. */
  readonly #measurements = new Map<string, Measurement>();

  /** @param nowMs the monotonic time at which the sample arrived */
  record(peer: string, { wallMs, roundTripMs }: ClockSample, nowMs: number): void {
    this.#evictExpired(nowMs);
    if (!(roundTripMs >= 0 && roundTripMs <= MAX_ROUND_TRIP_MS) || !Number.isFinite(wallMs)) return;
    const known = this.#measurements.get(peer);
    const offsetMs = wallMs + roundTripMs / 2 - nowMs;
    if (
      known !== undefined &&
      nowMs - known.atMs < PREFER_PRECISE_MS &&
      known.roundTripMs < roundTripMs
    ) {
      const uncertaintyMs = (known.roundTripMs + roundTripMs) / 2;
      if (Math.abs(known.offsetMs - offsetMs) <= uncertaintyMs + 1) return;
    }
    this.#measurements.set(peer, { offsetMs, roundTripMs, atMs: nowMs });
  }

  /** Undefined if there is no recent sample. */
  offsetMs(peer: string, nowMs: number): number | undefined {
    this.#evictExpired(nowMs);
    return this.#measurements.get(peer)?.offsetMs;
  }

  #evictExpired(nowMs: number): void {
    for (const [peer, { atMs }] of this.#measurements) {
      if (nowMs - atMs > MAX_SAMPLE_AGE_MS) this.#measurements.delete(peer);
    }
  }
}

/** The two middle offsets. They are equal if the count is odd. */
export interface MedianOffsets {
  readonly lowMs: number;
  readonly highMs: number;
}

/** The median of the known clocks. Undefined unless they are a majority of the voters. */
export function medianOfMajority(
  known: readonly number[],
  voterCount: number,
): MedianOffsets | undefined {
  if (known.length <= voterCount / 2) return undefined;
  const sorted = [...known].sort((a, b) => a - b);
  const lowMs = sorted[Math.floor((sorted.length - 1) / 2)];
  const highMs = sorted[Math.floor(sorted.length / 2)];
  return lowMs === undefined || highMs === undefined ? undefined : { lowMs, highMs };
}
