// A simulated worker that runs one task at a time under the real WorkerLease, on a skewed clock.
import { WorkerLease } from "../../src/worker/agent/lease.js";
import { US_PER_MS } from "../../test/simulation/raft/event-queue.js";
import { expectValue } from "../simulator/describe.js";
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
  /** The keepalives since the last revocation, and the latest expiry that their grants justify. */
  readonly #sentAtMs = new Map<number, number>();
  #grantedUntilMs = -Infinity;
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

  get state(): string {
    const task =
      this.#running === undefined
        ? "idle"
        : `runs ${this.#running.taskId} with fence ${this.#running.fence}`;
    return this.#grantedUntilMs < 0
      ? task
      : `${task}; granted until ${this.#grantedUntilMs} on its clock`;
  }

  get isFrozen(): boolean {
    return this.#world.events.now < this.#frozenUntilUs;
  }

  holdsLease(): boolean {
    this.#world.recorder.node = this.id;
    const nowMs = this.#nowMs();
    if (!this.#lease.isHeld(nowMs)) return false;
    this.#checkGranted(nowMs);
    const expiresAtMs = this.#lease.expiresAtMs();
    expectValue(
      expiresAtMs >= nowMs,
      "the result of expiresAtMs",
      expiresAtMs,
      `at least ${nowMs}, when the lease is held`,
    );
    return true;
  }

  /** Aborts the task if the lease has expired, and sends a keepalive. */
  heartbeat(): void {
    if (this.isFrozen) return;
    if (!this.holdsLease()) this.#finishAttempt("release");
    const nowMs = this.#nowMs();
    this.#sequence += 1;
    this.#world.recorder.add(
      "detail",
      this.id,
      `sends keepalive #${this.#sequence} at ${nowMs} on its clock`,
    );
    this.#sentAtMs.set(this.#sequence, nowMs);
    this.#lease.recordSent(this.#sequence, nowMs);
    this.#world.send(this.id, LEADER, { kind: "keepalive", sequence: this.#sequence });
  }

  freeze(durationUs: number): void {
    this.#world.recorder.add(
      "fault",
      this.id,
      `freezes for ${Math.round(durationUs / US_PER_MS)} ms`,
    );
    this.#frozenUntilUs = Math.max(this.#frozenUntilUs, this.#world.events.now + durationUs);
  }

  revoke(): void {
    this.#whenUnfrozen(() => {
      this.#world.recorder.add("fault", this.id, "revokes its lease");
      this.#sentAtMs.clear();
      this.#grantedUntilMs = -Infinity;
      this.#lease.revoke();
      this.#checkGranted(this.#lease.expiresAtMs());
      this.#finishAttempt("release");
    });
  }

  receive(packet: Packet): void {
    this.#whenUnfrozen(() => {
      this.#world.recorder.add("message", this.id, describePacket(packet), LEADER);
      if (packet.kind === "assign") this.#start(packet);
      if (packet.kind === "grant") this.#recordGrant(packet.sequence, packet.leaseMs);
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

  /** The real worker sets its timers from these results. */
  #recordGrant(sequence: number, leaseMs: number): void {
    const sentAtMs = this.#sentAtMs.get(sequence) ?? -Infinity;
    this.#grantedUntilMs = Math.max(this.#grantedUntilMs, sentAtMs + leaseMs);
    const beforeMs = this.#lease.expiresAtMs();
    const isAccepted = this.#lease.recordGrant(sequence, leaseMs);
    const expiresAtMs = this.#lease.expiresAtMs();
    this.#checkGranted(expiresAtMs);
    if (expiresAtMs <= beforeMs) return;
    expectValue(
      isAccepted,
      "the result of recordGrant",
      isAccepted,
      "true if the grant extends the lease",
    );
    const renewedAtMs = this.#lease.renewedAtMs();
    const isValid = renewedAtMs >= sentAtMs && renewedAtMs <= this.#nowMs();
    expectValue(
      isValid,
      "the result of renewedAtMs",
      renewedAtMs,
      "the time of the latest granted keepalive",
    );
  }

  #checkGranted(heldAtMs: number): void {
    if (heldAtMs <= this.#grantedUntilMs || heldAtMs < this.#nowMs()) return;
    const limit =
      this.#grantedUntilMs < 0
        ? "it has no valid grant"
        : `its grants last only until ${this.#grantedUntilMs}`;
    this.#world.recorder.hazard(
      "lease safety",
      `${this.id} relies on its lease until ${heldAtMs}, but ${limit}`,
    );
  }

  #whenUnfrozen(action: () => void): void {
    const { events, recorder } = this.#world;
    if (this.isFrozen) {
      events.after(this.#frozenUntilUs - events.now, () => this.#whenUnfrozen(action));
      return;
    }
    recorder.node = this.id;
    action();
  }

  #nowMs(): number {
    return Math.floor((this.#world.events.now / US_PER_MS) * this.#clockRate);
  }
}
