// The lease with its timers: when to ask the leader for it anew, and when it has run out.
import { keepaliveIntervalMs, WorkerLease } from "./lease.js";

export interface TimedLeaseOptions {
  /** Expected length, until a grant names it. */
  readonly leaseMs: number;
  /** Monotonic, milliseconds. */
  readonly monotonicMs: () => number;
  /** It is time for a keepalive. */
  readonly onBeat: () => void;
  readonly onExpired: () => void;
  /** It was gained, or is lost: called before anything is done about it. */
  readonly onChange: (isHeld: boolean) => void;
}

export class TimedLease {
  readonly #options: TimedLeaseOptions;
  readonly #lease = new WorkerLease();
  #sequence = 0;
  #wasHeld = false;
  #beatMs = 0;
  #beat: NodeJS.Timeout | undefined;
  /** Not later than the lease runs out: one that is early looks at the clock and is set anew. */
  #expiry: NodeJS.Timeout | undefined;

  constructor(options: TimedLeaseOptions) {
    this.#options = options;
  }

  start(): void {
    this.#pace(this.#options.leaseMs);
  }

  stop(): void {
    clearInterval(this.#beat);
    this.#beat = undefined;
    clearTimeout(this.#expiry);
  }

  /** Number of a keepalive that leaves now. */
  nextKeepalive(): number {
    this.#sequence += 1;
    this.#lease.sent(this.#sequence, this.#options.monotonicMs());
    return this.#sequence;
  }

  /** False where the answer is to no keepalive that still counts. */
  granted(sequence: number, leaseMs: number): boolean {
    if (!this.#lease.granted(sequence, leaseMs)) return false;
    if (this.#beat !== undefined) this.#pace(leaseMs);
    this.#noteChange();
    this.#arm();
    return true;
  }

  /** Gives it up at once. */
  revoke(): void {
    this.#lease.revoke();
    clearTimeout(this.#expiry);
    this.#expiry = undefined;
    this.#noteChange();
  }

  /** Looks at the clock, which a timer may have missed: calls `onExpired` where it has run out. False then. */
  check(): boolean {
    const isHeld = this.#noteChange();
    if (isHeld) this.#arm();
    else this.#options.onExpired();
    return isHeld;
  }

  isHeld(): boolean {
    return this.#lease.isHeld(this.#options.monotonicMs());
  }

  /** How long it is held yet, in milliseconds; not above 0 where it is not. */
  leftMs(): number {
    return this.#lease.expiresAtMs() - this.#options.monotonicMs();
  }

  /** Time since it was last renewed; Infinity before the first grant. */
  ageMs(): number {
    return this.#options.monotonicMs() - this.#lease.renewedAtMs();
  }

  #pace(leaseMs: number): void {
    const beatMs = keepaliveIntervalMs(leaseMs);
    if (beatMs === this.#beatMs) return;
    this.#beatMs = beatMs;
    clearInterval(this.#beat);
    this.#beat = setInterval(this.#options.onBeat, beatMs);
  }

  #noteChange(): boolean {
    const isHeld = this.isHeld();
    if (isHeld !== this.#wasHeld) {
      this.#wasHeld = isHeld;
      this.#options.onChange(isHeld);
    }
    return isHeld;
  }

  #arm(): void {
    this.#expiry ??= setTimeout(
      () => {
        this.#expiry = undefined;
        this.check();
      },
      Math.max(0, this.leftMs()),
    ).unref();
  }
}
