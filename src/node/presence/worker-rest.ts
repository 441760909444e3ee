// Lets a node's own worker rest while it has no tasks. It then renews its lease less often, and stops pinging its
// witnesses.
import type { LeaseGrant, WorkerKeepalive } from "../../gen/mesh/v1/worker_service.js";

/** The first task after a rest waits for a round trip to the leader, so short gaps do not count. */
const REST_AFTER_MS = 3_000;
/** A node attests to workers only for a limited time after a renewal, and most of it must be left for an outage. */
const MAX_PAUSE_MS = 2_000;

export interface WorkerRestOptions {
  readonly mayRest: () => boolean;
  readonly monotonicMs: () => number;
}

export class WorkerRest {
  readonly #options: WorkerRestOptions;
  readonly #wakeListeners: (() => void)[] = [];
  #activeAtMs: number;
  #isResting = false;

  constructor(options: WorkerRestOptions) {
    this.#options = options;
    this.#activeAtMs = options.monotonicMs();
  }

  get isResting(): boolean {
    return this.#isResting;
  }

  onWake(listener: () => void): void {
    this.#wakeListeners.push(listener);
  }

  /** The leader grants the request only while the node has no tasks. */
  paceRequest(): Pick<WorkerKeepalive, "idle"> | undefined {
    const { mayRest, monotonicMs } = this.#options;
    const isIdle = monotonicMs() - this.#activeAtMs >= REST_AFTER_MS;
    return isIdle && mayRest() ? { idle: true } : undefined;
  }

  /** Returns the grant to apply. A task may have arrived since its keepalive was sent. */
  handleGrant(grant: LeaseGrant): LeaseGrant {
    const pauseMs = this.paceRequest() && grant.idleMs;
    this.#setResting(pauseMs !== undefined);
    return { ...grant, idleMs: pauseMs && Math.min(pauseMs, MAX_PAUSE_MS) };
  }

  markBusy(): void {
    this.#activeAtMs = this.#options.monotonicMs();
    this.#setResting(false);
  }

  #setResting(isResting: boolean): void {
    const wakes = this.#isResting && !isResting;
    this.#isResting = isResting;
    if (wakes) for (const listener of this.#wakeListeners) listener();
  }
}
