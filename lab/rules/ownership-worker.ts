// A simulated worker that runs one task at a time under the real WorkerLease, on a skewed clock.
import { WorkerLease } from "../../src/worker/agent/lease.js";
import { US_PER_MS } from "../../test/simulation/raft/event-queue.js";
import {
  type Attempt,
  describePacket,
  LEADER,
  type Outcome,
  type Packet,
  type World,
} from "./ownership-world.js";

/** The skew stays within the leader's safety margin. */
const MAX_CLOCK_SKEW = 0.1;
const MEAN_TASK_US = 600 * US_PER_MS;

export class SimWorker {
  readonly #world: World;
  readonly #lease = new WorkerLease();
  readonly #clockRate: number;
  #sequence = 0;
  #frozenUntilUs = 0;
  #running: Attempt | undefined;
  #lastOutcome: Outcome | undefined;

  constructor(
    readonly id: string,
    world: World,
  ) {
    this.#world = world;
    this.#clockRate = 1 + (world.prng.float() * 2 - 1) * MAX_CLOCK_SKEW;
  }

  holdsLease(): boolean {
    this.#world.onEnter(this.id);
    return this.#lease.isHeld(this.#nowMs());
  }

  /** Aborts the task if the lease has expired, and sends a keepalive. */
  heartbeat(): void {
    if (this.#world.events.now < this.#frozenUntilUs) return;
    if (!this.holdsLease()) this.#finishAttempt("release");
    const nowMs = this.#nowMs();
    this.#sequence += 1;
    this.#trace(`sends keepalive #${this.#sequence} at ${nowMs} on its clock`);
    this.#lease.recordSent(this.#sequence, nowMs);
    this.#world.send(this.id, LEADER, { kind: "keepalive", sequence: this.#sequence });
  }

  freeze(durationUs: number): void {
    this.#trace(`freezes for ${Math.round(durationUs / US_PER_MS)} ms`);
    this.#frozenUntilUs = Math.max(this.#frozenUntilUs, this.#world.events.now + durationUs);
  }

  revoke(): void {
    this.#whenUnfrozen(() => {
      this.#trace("revokes its lease");
      this.#lease.revoke();
      this.#readLease();
      this.#finishAttempt("release");
    });
  }

  receive(packet: Packet): void {
    this.#whenUnfrozen(() => {
      this.#trace(`got ${LEADER} → ${this.id} ${describePacket(packet)}`);
      if (packet.kind === "assign") this.#start(packet);
      if (packet.kind !== "grant") return;
      this.#lease.recordGrant(packet.sequence, packet.leaseMs);
      this.#readLease();
    });
  }

  /** The leader repeats an assignment until it has the outcome. */
  #start(attempt: Attempt): void {
    const last = this.#lastOutcome;
    if (last?.fence === attempt.fence) this.#world.send(this.id, LEADER, last);
    if (attempt.fence <= (this.#running?.fence ?? last?.fence ?? 0) || !this.holdsLease()) return;
    this.#running = attempt;
    this.#world.events.after(this.#world.prng.exponential(MEAN_TASK_US), () => {
      this.#whenUnfrozen(() => {
        if (this.#running === attempt) this.#finishAttempt("result");
      });
    });
  }

  #finishAttempt(kind: Outcome["kind"]): void {
    if (this.#running === undefined) return;
    this.#lastOutcome = { ...this.#running, kind };
    this.#running = undefined;
    this.#world.send(this.id, LEADER, this.#lastOutcome);
  }

  /** The real worker sets its timers from these values. Here the probe checks them. */
  #readLease(): void {
    this.#lease.renewedAtMs();
    const expiresAtMs = this.#lease.expiresAtMs();
    if (Number.isFinite(expiresAtMs)) this.#lease.isHeld(expiresAtMs);
  }

  #whenUnfrozen(action: () => void): void {
    const { events, onEnter } = this.#world;
    if (events.now < this.#frozenUntilUs) {
      events.after(this.#frozenUntilUs - events.now, () => this.#whenUnfrozen(action));
      return;
    }
    onEnter(this.id);
    action();
  }

  #nowMs(): number {
    return Math.floor((this.#world.events.now / US_PER_MS) * this.#clockRate);
  }

  #trace(text: string): void {
    this.#world.trace.log(this.id, () => text);
  }
}
