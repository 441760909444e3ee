// The worker's lease, which determines how long it may assume that it owns its tasks. `WorkerLease` is pure and
// takes the time as an argument.
import { repeat, type StopRepeating } from "../../platform/timers/repeat.js";

/** Maximum keepalives awaiting a response. Above it, the oldest is dropped and its late response ignored. */
export const MAX_OUTSTANDING_KEEPALIVES = 64;

/** Several keepalives are sent per lease, because some may be late or lost. */
const KEEPALIVES_PER_LEASE = 4;
/** However long the lease is, a worker that is silent for a second gets no new tasks. */
const MAX_KEEPALIVE_INTERVAL_MS = 250;

export function keepaliveIntervalMs(leaseMs: number): number {
  return Math.min(MAX_KEEPALIVE_INTERVAL_MS, leaseMs / KEEPALIVES_PER_LEASE);
}

/**
 * A worker's view of its lease. The worker sends numbered keepalives, and the leader grants the lease by
 * responding to them. Responses can be late, lost, duplicated or reordered.
 *
 * The leader counts from when it responded. The worker must stop first, however long the response took,
 * so it counts from when it sent that keepalive. All times come from one monotonic clock.
 *
 * Invariant: `expiresAtMs()` never decreases, except through `revoke()`.
 */
export class WorkerLease {
  /** In send order, so sequences ascend. */
  readonly #sentAtMs = new Map<number, number>();
  #expiresAtMs = Number.NEGATIVE_INFINITY;
  #renewedAtMs = Number.NEGATIVE_INFINITY;

  /** Records that a keepalive was sent. Each `sequence` is greater than all earlier ones. */
  recordSent(sequence: number, nowMs: number): void {
    this.#sentAtMs.set(sequence, nowMs);
    if (this.#sentAtMs.size > MAX_OUTSTANDING_KEEPALIVES) {
      const oldest = this.#sentAtMs.keys().next();
      if (oldest.done !== true) this.#sentAtMs.delete(oldest.value);
    }
  }

  /**
   * Records the leader's response to a keepalive. Returns false and changes nothing if this keepalive or
   * a later one was already granted, or if it was sent before `revoke()`.
   */
  recordGrant(sequence: number, leaseMs: number): boolean {
    const sentAtMs = this.#sentAtMs.get(sequence);
    if (sentAtMs === undefined) return false;
    // Older keepalives can only grant less, so drop them too.
    for (const outstanding of this.#sentAtMs.keys()) {
      if (outstanding > sequence) break;
      this.#sentAtMs.delete(outstanding);
    }
    this.#expiresAtMs = Math.max(this.#expiresAtMs, sentAtMs + leaseMs);
    this.#renewedAtMs = sentAtMs;
    return true;
  }

  /** Gives up the lease immediately. Responses to earlier keepalives no longer count. */
  revoke(): void {
    this.#sentAtMs.clear();
    this.#expiresAtMs = Number.NEGATIVE_INFINITY;
  }

  /** The time at which the lease expires; -Infinity before a grant or after `revoke()`. */
  expiresAtMs(): number {
    return this.#expiresAtMs;
  }

  /** When the latest granted keepalive was sent, even after `revoke()`; -Infinity before any grant. */
  renewedAtMs(): number {
    return this.#renewedAtMs;
  }

  /** Whether the worker may run its tasks at this time. */
  isHeld(nowMs: number): boolean {
    return nowMs < this.#expiresAtMs;
  }
}

// TimedLease adds the timers for renewal and expiry.

export interface TimedLeaseOptions {
  /** The expected duration, until a grant specifies it. */
  readonly leaseMs: number;
  /** Monotonic, milliseconds. */
  readonly monotonicMs: () => number;
  /** Schedules the keepalives. */
  readonly repeat?: typeof repeat | undefined;
  /** Called when a keepalive is due. */
  readonly onKeepaliveDue: () => void;
  readonly onExpired: () => void;
  /** Called when the lease is gained or lost, before any other action. */
  readonly onChange: (isHeld: boolean) => void;
}

export class TimedLease {
  readonly #options: TimedLeaseOptions;
  readonly #lease = new WorkerLease();
  #sequence = 0;
  #wasHeld = false;
  #keepaliveIntervalMs = 0;
  #stopKeepalives: StopRepeating | undefined;
  /** Fires no later than the expiry. If it is early, it checks the clock and is rearmed. */
  #expiryTimer: NodeJS.Timeout | undefined;

  constructor(options: TimedLeaseOptions) {
    this.#options = options;
  }

  start(): void {
    this.#scheduleKeepalives(keepaliveIntervalMs(this.#options.leaseMs));
  }

  stop(): void {
    this.#stopKeepalives?.();
    this.#stopKeepalives = undefined;
    clearTimeout(this.#expiryTimer);
  }

  /** Records a keepalive sent now and returns its sequence number. */
  nextKeepalive(): number {
    this.#sequence += 1;
    this.#lease.recordSent(this.#sequence, this.#options.monotonicMs());
    return this.#sequence;
  }

  /**
   * Returns false if the response is to a stale keepalive.
   * @param intervalMs the time between keepalives from now on
   */
  recordGrant(
    sequence: number,
    leaseMs: number,
    intervalMs = keepaliveIntervalMs(leaseMs),
  ): boolean {
    if (!this.#lease.recordGrant(sequence, leaseMs)) return false;
    if (this.#stopKeepalives !== undefined) this.#scheduleKeepalives(intervalMs);
    this.#notifyIfChanged();
    this.#armExpiryTimer();
    return true;
  }

  /** Gives up the lease immediately. */
  revoke(): void {
    this.#lease.revoke();
    clearTimeout(this.#expiryTimer);
    this.#expiryTimer = undefined;
    this.#notifyIfChanged();
  }

  /**
   * Checks the clock, because the timer may be late. If the lease has expired, calls `onExpired` and returns
   * false.
   */
  check(): boolean {
    const isHeld = this.#notifyIfChanged();
    if (isHeld) this.#armExpiryTimer();
    else this.#options.onExpired();
    return isHeld;
  }

  isHeld(): boolean {
    return this.#lease.isHeld(this.#options.monotonicMs());
  }

  /** Remaining time in milliseconds. Zero or negative if the lease is not held. */
  remainingMs(): number {
    return this.#lease.expiresAtMs() - this.#options.monotonicMs();
  }

  /** Time since it was last renewed; Infinity before the first grant. */
  ageMs(): number {
    return this.#options.monotonicMs() - this.#lease.renewedAtMs();
  }

  #scheduleKeepalives(intervalMs: number): void {
    if (intervalMs === this.#keepaliveIntervalMs) return;
    this.#keepaliveIntervalMs = intervalMs;
    this.#stopKeepalives?.();
    this.#stopKeepalives = (this.#options.repeat ?? repeat)(
      this.#options.onKeepaliveDue,
      intervalMs,
    );
  }

  #notifyIfChanged(): boolean {
    const isHeld = this.isHeld();
    if (isHeld !== this.#wasHeld) {
      this.#wasHeld = isHeld;
      this.#options.onChange(isHeld);
    }
    return isHeld;
  }

  #armExpiryTimer(): void {
    this.#expiryTimer ??= setTimeout(
      () => {
        this.#expiryTimer = undefined;
        this.check();
      },
      Math.max(0, this.remainingMs()),
    ).unref();
  }
}
