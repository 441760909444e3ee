// The worker of the fault tolerance project. It claims a task, renews its lease, and writes to the store as it runs.
import type { Host } from "../interfaces/host.js";
import type { Attempt } from "../interfaces/takeover.js";

export const COORDINATOR = "coordinator";
export const STORE = "store";
export const LEASE_MS = 2_000;

const IDLE_INTERVAL_MS = 100;
const RENEW_INTERVAL_MS = 500;
/** A task outlasts two leases, so it needs renewals. */
const WRITES_PER_TASK = 10;

/** `attempt` counts a task's assignments for the checker, because the learner's fences may be wrong. */
export type Assignment = Attempt & { readonly attempt: number };

/** `sentAt` is on the worker's clock. A response returns it, and the lease counts from it. */
export type Request =
  | { readonly type: "claim"; readonly sentAt: number }
  | ({ readonly type: "renew" | "complete"; readonly sentAt: number } & Assignment);

export type Response = {
  readonly type: "granted" | "renewed" | "abort" | "done";
  readonly sentAt: number;
} & Assignment;

export class TakeoverWorker {
  #running: Assignment | undefined;
  #expiresAtMs = 0;
  #writes = 0;
  /** A response to a claim from before a restart has a time of another clock. */
  readonly #claimedAtMs = new Set<number>();

  constructor(
    readonly host: Host,
    readonly clockRate: number,
  ) {}

  /** The attempt that it runs under a lease that has not expired on its own clock. */
  get owned(): Assignment | undefined {
    return this.leaseLeftMs > 0 ? this.#running : undefined;
  }

  get leaseLeftMs(): number {
    return this.#expiresAtMs - this.#nowMs();
  }

  start(): void {
    this.host.setTimer("work", this.host.random() * IDLE_INTERVAL_MS);
  }

  onTimer(): void {
    const { host, owned } = this;
    const sentAt = this.#nowMs();
    this.#running = owned;
    host.setTimer("work", owned === undefined ? IDLE_INTERVAL_MS : RENEW_INTERVAL_MS);
    if (owned === undefined) {
      this.#claimedAtMs.add(sentAt);
      host.send(COORDINATOR, { type: "claim", sentAt });
    } else if (this.#writes === WRITES_PER_TASK) {
      host.send(COORDINATOR, { type: "complete", ...owned, sentAt });
    } else {
      this.#writes += 1;
      host.send(STORE, { type: "write", ...owned });
      host.send(COORDINATOR, { type: "renew", ...owned, sentAt });
    }
  }

  onMessage(_from: string, { type, sentAt, ...assignment }: Response): void {
    if (type === "granted" && this.owned === undefined && this.#claimedAtMs.has(sentAt)) {
      this.#running = assignment;
      this.#expiresAtMs = sentAt + LEASE_MS;
      this.#writes = 0;
    } else if (
      assignment.task === this.#running?.task &&
      assignment.attempt === this.#running.attempt
    ) {
      if (type === "renewed") this.#expiresAtMs = Math.max(this.#expiresAtMs, sentAt + LEASE_MS);
      else this.#running = undefined;
    }
  }

  #nowMs(): number {
    return Math.floor(this.host.now() * this.clockRate);
  }
}
