// A simulated leader that assigns one task at a time, using the real WorkerDirectory and AssignmentTable.
import { Assignment, type Command, Finish, Release } from "../../src/gen/mesh/v1/command.js";
import { WorkerHello } from "../../src/gen/mesh/v1/worker_service.js";
import { WorkerDirectory } from "../../src/queue/leader/scheduler/worker-directory.js";
import { AssignmentTable } from "../../src/queue/state/assignment-table.js";
import { US_PER_MS } from "../../test/simulation/raft/event-queue.js";
import { PropertyViolation } from "../check/properties.js";
import type { SimWorker } from "./ownership-worker.js";
import {
  type Attempt,
  describePacket,
  LEADER,
  LEASE_MS,
  type Outcome,
  type Packet,
  type World,
} from "./ownership-world.js";

/** An empty protobuf message decodes to the default of every field. */
const DEFAULTS = new Uint8Array(0);
/** The duration of a grant can change, so the worker must not assume it. */
const SHORT_GRANT_PROBABILITY = 0.05;

export class SimLeader {
  readonly #world: World;
  readonly #workers: readonly SimWorker[];
  readonly #directory = new WorkerDirectory(LEASE_MS, 0, 0);
  readonly #table = new AssignmentTable();
  #index = 0;
  /** Tracked independently of the table, to check it. */
  #owner: (Attempt & { readonly worker: string }) | undefined;
  completed = 0;

  constructor(workers: readonly SimWorker[], world: World) {
    this.#world = world;
    this.#workers = workers;
    for (const { id } of workers) {
      this.#directory.attach({ ...WorkerHello.decode(DEFAULTS), nodeId: id }, 0, 0);
    }
  }

  get state(): string {
    const owner = this.#owner;
    return owner === undefined
      ? "no task is assigned"
      : `${owner.taskId} is on ${owner.worker} with fence ${owner.fence}`;
  }

  receive(from: string, packet: Packet): void {
    this.#world.recorder.add("message", LEADER, describePacket(packet), from);
    if (packet.kind === "result" || packet.kind === "release") this.#applyOutcome(packet);
    if (packet.kind !== "keepalive") return;
    this.#directory.recordGrant(from, this.#nowMs());
    const leaseMs = this.#world.prng.chance(SHORT_GRANT_PROBABILITY) ? LEASE_MS / 2 : LEASE_MS;
    this.#world.send(LEADER, from, { kind: "grant", sequence: packet.sequence, leaseMs });
    if (this.#owner?.worker === from) {
      this.#world.send(LEADER, from, { ...this.#owner, kind: "assign" });
    }
  }

  /** Takes the task from a lost worker, and assigns a task if none is running. */
  checkWorkers(): void {
    const nowMs = this.#nowMs();
    const lost = this.#workers.filter(({ id }) => this.#directory.isLost(id, nowMs));
    for (const worker of lost) {
      if (worker.holdsLease()) {
        const silentMs = Math.round(this.#directory.silentForMs(worker.id, nowMs));
        this.#trace(`considers the lease of ${worker.id} expired`);
        const detail = `${worker.id} still holds a ${LEASE_MS} ms lease ${silentMs} ms after the last grant`;
        throw new PropertyViolation("lease safety", detail);
      }
      if (this.#owner?.worker !== worker.id) continue;
      this.#trace(
        `takes ${this.#owner.taskId} fence=${this.#owner.fence} from silent ${worker.id}`,
      );
      this.#applyOutcome({ ...this.#owner, kind: "release" });
    }
    if (this.#owner !== undefined) return;
    const worker = this.#world.prng.pick(this.#workers.filter((one) => !lost.includes(one)));
    if (worker !== undefined) this.#assign(worker.id);
  }

  #assign(worker: string): void {
    const taskId = `task-${this.completed + 1}`;
    const assignments = [{ ...Assignment.decode(DEFAULTS), taskId }];
    this.#apply({ $case: "assign", value: { nodeId: worker, assignments } });
    this.#owner = { taskId, fence: this.#index, worker };
    this.#trace(`assigns ${taskId} to ${worker} with fence=${this.#index}`);
  }

  #applyOutcome({ kind, taskId, fence }: Outcome): void {
    const owner = this.#owner;
    const tookEffect = this.#apply(
      kind === "result"
        ? { $case: "finish", value: { outcomes: [{ ...Finish.decode(DEFAULTS), taskId, fence }] } }
        : {
            $case: "release",
            value: { releases: [{ ...Release.decode(DEFAULTS), taskId, fence }] },
          },
    );
    const description = `a ${kind} of ${taskId} with fence ${fence}`;
    if (owner?.fence !== fence) {
      if (!tookEffect) return;
      const detail = `${description} ended the attempt of ${owner?.worker} with fence ${owner?.fence}`;
      throw new PropertyViolation("fencing", detail);
    }
    if (!tookEffect)
      throw new PropertyViolation("liveness", `${description} is current but was ignored`);
    this.#owner = undefined;
    if (kind === "result") this.completed += 1;
  }

  /** Commits a command immediately. Returns whether it changed the table. */
  #apply(kind: Command["kind"]): boolean {
    this.#index += 1;
    this.#world.recorder.node = LEADER;
    return this.#table.apply(this.#index, { atMs: this.#nowMs(), commands: [{ kind }] }).length > 0;
  }

  #nowMs(): number {
    return this.#world.events.now / US_PER_MS;
  }

  #trace(text: string): void {
    this.#world.recorder.add("detail", LEADER, text);
  }
}
