// The real time that a leader believes in: the middle of what a majority's clocks say, once a jump of it
// has held for a while. It is kept as an offset: how far it is ahead of the monotonic clock.

/** A clock that is set, or wrong, by more than this is not simply followed. */
export const MAX_STEP_MS = 60_000;
/** How long a jump must hold that a majority's clocks show: all may sleep, or share a machine's clock. */
export const AGREED_HELD_MS = 10_000;
/** How long one must hold where nobody else can be asked. */
export const ALONE_HELD_MS = 60_000;

/** What the clocks of the voters say. */
export interface ClockView {
  /** Of the own clock. */
  readonly ownMs: number;
  /** Undefined while fewer than a majority of the clocks is known. */
  readonly majority: MiddleOffsets | undefined;
  /** There is no other voter. */
  readonly isAlone: boolean;
}

/** A jump that is not followed, as yet. */
export interface RejectedJump {
  readonly byMs: number;
  /** How long it must hold until it is. */
  readonly heldMs: number;
}

export type RealTimeChange =
  | { readonly kind: "none" }
  /** A majority is heard for the first time. Log time goes there at once, if that is forward. */
  | { readonly kind: "confirmed"; readonly byMs: number }
  | { readonly kind: "refused"; readonly jump: RejectedJump }
  /** Log time goes there at once, if that is forward. */
  | { readonly kind: "followed"; readonly byMs: number };

export class RealTime {
  #offsetMs: number;
  /** Whether a majority was heard, or there is nobody else to hear: until then there is no jump to refuse. */
  #isConfirmed = false;
  #pending: { readonly offsetMs: number; readonly sinceMs: number } | undefined;
  #jump: RejectedJump | undefined;

  /** @param courseMs offset by which log time goes on without any clock's word */
  constructor(courseMs: number) {
    this.#offsetMs = courseMs;
  }

  get offsetMs(): number {
    return this.#offsetMs;
  }

  get rejectedJump(): RejectedJump | undefined {
    return this.#jump;
  }

  /** @param nowMs of the monotonic clock */
  look(nowMs: number, { ownMs, majority, isAlone }: ClockView): RealTimeChange {
    const { lowMs, highMs } = majority ?? { lowMs: ownMs, highMs: ownMs };
    // Where two clocks in the middle differ, nothing moves that lies between them.
    const offsetMs = Math.min(Math.max(this.#offsetMs, lowMs), highMs);
    const byMs = offsetMs - this.#offsetMs;
    if (!this.#isConfirmed && majority !== undefined) {
      this.#isConfirmed = true;
      this.#follow(offsetMs);
      return { kind: "confirmed", byMs };
    }
    if (Math.abs(byMs) <= MAX_STEP_MS) {
      this.#follow(offsetMs);
      return { kind: "none" };
    }
    const heldMs = majority === undefined || isAlone ? ALONE_HELD_MS : AGREED_HELD_MS;
    const before = this.#pending;
    this.#jump = { byMs, heldMs };
    if (before === undefined || Math.abs(before.offsetMs - offsetMs) > MAX_STEP_MS) {
      this.#pending = { offsetMs, sinceMs: nowMs };
      return { kind: "refused", jump: this.#jump };
    }
    if (nowMs - before.sinceMs < heldMs) return { kind: "none" };
    this.#follow(offsetMs);
    return { kind: "followed", byMs };
  }

  #follow(offsetMs: number): void {
    this.#offsetMs = offsetMs;
    this.#pending = undefined;
    this.#jump = undefined;
  }
}

// What the clocks of other nodes show, as far as it was heard of late. A clock is known by its offset: how
// far it is ahead of this process's monotonic clock, so that what was heard a while ago still tells.

/** What was heard longer ago says nothing any more. */
const FRESH_MS = 15_000;
/** A better measurement stands so long against worse ones that say the same. */
const BEST_MS = 5_000;
/** Half of it is how wrong a measurement can be: past this it is none. */
const MAX_ROUND_TRIP_MS = 20_000;

/** What a peer's clock showed. */
export interface ClockSample {
  /** When the peer sent it, by its own clock: milliseconds since the epoch. */
  readonly wallMs: number;
  /** How long the way there and back took. */
  readonly roundTripMs: number;
}

interface Measured {
  readonly offsetMs: number;
  readonly roundTripMs: number;
  readonly atMs: number;
}

export class PeerClocks {
  /** Bounded by the peers that are heard of within the time for which that counts. */
  readonly #measured = new Map<string, Measured>();

  /** @param nowMs of the monotonic clock, when it arrived */
  note(peer: string, { wallMs, roundTripMs }: ClockSample, nowMs: number): void {
    this.#forgetOld(nowMs);
    if (!(roundTripMs >= 0 && roundTripMs <= MAX_ROUND_TRIP_MS) || !Number.isFinite(wallMs)) return;
    const known = this.#measured.get(peer);
    const offsetMs = wallMs + roundTripMs / 2 - nowMs;
    if (known !== undefined && nowMs - known.atMs < BEST_MS && known.roundTripMs < roundTripMs) {
      const doubtMs = (known.roundTripMs + roundTripMs) / 2;
      if (Math.abs(known.offsetMs - offsetMs) <= doubtMs + 1) return;
    }
    this.#measured.set(peer, { offsetMs, roundTripMs, atMs: nowMs });
  }

  /** Undefined where it was not heard of late. */
  offsetMs(peer: string, nowMs: number): number | undefined {
    this.#forgetOld(nowMs);
    return this.#measured.get(peer)?.offsetMs;
  }

  #forgetOld(nowMs: number): void {
    for (const [peer, { atMs }] of this.#measured) {
      if (nowMs - atMs > FRESH_MS) this.#measured.delete(peer);
    }
  }
}

/** The two middle ones of the offsets that are known; the same one where their number is odd. */
export interface MiddleOffsets {
  readonly lowMs: number;
  readonly highMs: number;
}

/** The middle of what a majority's clocks say; undefined where fewer than that are known. */
export function middleOfMajority(
  known: readonly number[],
  voters: number,
): MiddleOffsets | undefined {
  if (known.length <= voters / 2) return undefined;
  const sorted = [...known].sort((a, b) => a - b);
  const lowMs = sorted[Math.floor((sorted.length - 1) / 2)];
  const highMs = sorted[Math.floor(sorted.length / 2)];
  return lowMs === undefined || highMs === undefined ? undefined : { lowMs, highMs };
}
