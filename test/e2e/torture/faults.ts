// Injects faults into a mesh of processes. Each fault heals automatically: `up` restarts killed processes, and
// frozen ones are resumed.
import { setTimeout as sleep } from "node:timers/promises";
import { GATEWAY_PEER, REDIS_PEER } from "../../../src/rpc/links/link-rule.js";
import type { Prng } from "../../simulation/raft/prng.js";
import type { MeshProcess } from "../../support/mesh-process.js";
import { waitFor } from "../../support/wait-for.js";
import type { Direction } from "../../support/worker-link.js";
import type { ApplicationWorkers } from "./application-workers.js";
import type { Freeze } from "./journal-check.js";
import { MACHINE_FAULTS, type MachineFaults } from "./machine-faults.js";
import {
  FREEZE_MS,
  GROUP_FAULTS,
  sleepWithin,
  REDIS_FAULTS,
  type TorturedRedis,
} from "./redis-faults.js";

/** Faults of external workers. */
export const WORKER_FAULTS = [
  "kill-worker",
  "freeze-worker",
  "cut-worker",
  "reset-worker",
  "lock-out-worker",
] as const;

export const FAULTS = [
  "kill-node",
  "kill-leader",
  "freeze-node",
  "freeze-leader",
  "kill-gateway",
  "cut-link",
  "isolate-node",
  "partition",
  "cut-redis",
  ...WORKER_FAULTS,
  ...MACHINE_FAULTS,
  ...REDIS_FAULTS,
  ...GROUP_FAULTS,
] as const;
export type Fault = (typeof FAULTS)[number];

const CUT_MS = { min: 500, max: 5_000 };
/** From shorter than a worker may take to reconnect, to well after the leader declares it dead. */
const LOCK_OUT_MS = { min: 100, max: 3_000 };
/** The possible directions of a cut between a worker and the nodes. */
const CUT_DIRECTIONS: readonly (readonly Direction[])[] = [["up", "down"], ["up"], ["down"]];

/** No fault outlasts the default lease, so odd seeds use one that expires during freezes and cuts. */
export function leaseSettingOf(seed: number): { readonly leaseMs?: number } {
  return seed % 2 === 1 ? { leaseMs: 2_000 } : {};
}

/** Thrown if the mesh rejects a fault, because the run would then prove nothing. */
export class FaultRejected extends Error {
  override readonly name = "FaultRejected";
}

export class FaultInjection {
  readonly #mesh: MeshProcess;
  readonly #workers: ApplicationWorkers;
  readonly #redis: TorturedRedis;
  readonly #machine: MachineFaults;
  readonly #random: Prng;
  readonly frozen: Freeze[] = [];
  readonly done: Record<string, number> = {};
  /** Whether Redis may have lost data, such as task outcomes that only it held. */
  mayHaveLostRedisData = false;

  constructor(
    mesh: MeshProcess,
    workers: ApplicationWorkers,
    redis: TorturedRedis,
    machine: MachineFaults,
    random: Prng,
  ) {
    this.#mesh = mesh;
    this.#workers = workers;
    this.#redis = redis;
    this.#machine = machine;
    this.#random = random;
  }

  /** Injects a fault, and resolves once it is lifted. The mesh may still be recovering. */
  async injectFault(fault: Fault): Promise<void> {
    this.done[fault] = (this.done[fault] ?? 0) + 1;
    switch (fault) {
      case "kill-node":
        return this.#kill(this.#mesh.nodePid(this.#randomNode()));
      case "kill-leader":
        return this.#kill(this.#mesh.nodePid(await this.#mesh.leaderId()));
      case "freeze-node":
        return this.#freeze(this.#mesh.nodePid(this.#randomNode()));
      case "freeze-leader":
        return this.#freeze(this.#mesh.nodePid(await this.#mesh.leaderId()));
      case "kill-gateway":
        return this.#kill(this.#mesh.gatewayPid());
      case "cut-link": {
        const node = this.#randomNode();
        const others = this.#mesh.nodeIds.filter((other) => other !== node);
        return this.#cut([[node, others[this.#random.below(others.length)] ?? node]]);
      }
      case "isolate-node": {
        const node = this.#randomNode();
        const others = this.#mesh.nodeIds.filter((other) => other !== node);
        return this.#cut(others.map((other) => [node, other]));
      }
      case "partition":
        return this.#partition(await this.#mesh.leaderId());
      case "cut-redis":
        return this.#cut([[this.#randomNode(), REDIS_PEER]]);
      case "kill-worker":
        return this.#kill(this.#workers.pid(this.#randomWorker()));
      case "freeze-worker":
        return this.#freeze(this.#workers.pid(this.#randomWorker()));
      case "cut-worker":
        return this.#cutWorker(this.#randomWorker());
      case "reset-worker":
        this.#workers.link(this.#randomWorker()).reset();
        return;
      case "lock-out-worker":
        return this.#lockOutWorker(this.#randomWorker());
      case "set-clock":
      case "second-process":
        return this.#machine.injectFault(fault, this.#mesh, this.#randomNode(), this.#random);
      default:
        this.mayHaveLostRedisData ||= this.#redis.mayLoseData(fault);
        return this.#redis.injectFault(fault);
    }
  }

  #randomNode(): string {
    return this.#mesh.nodeIds[this.#random.below(this.#mesh.nodeIds.length)] ?? "";
  }

  #randomWorker(): number {
    return this.#random.below(this.#workers.count);
  }

  #kill(pid: number): Promise<void> {
    process.kill(pid, "SIGKILL");
    return Promise.resolve();
  }

  async #freeze(pid: number): Promise<void> {
    const fromNs = process.hrtime.bigint();
    process.kill(pid, "SIGSTOP");
    await sleepWithin(this.#random, FREEZE_MS);
    try {
      process.kill(pid, "SIGCONT");
    } catch {
      // It was killed while it was frozen.
    }
    // The first 200 ms after resuming count as part of the freeze.
    this.frozen.push({ pid, fromNs, toNs: process.hrtime.bigint() + 200_000_000n });
  }

  /**
   * Separates the leader from the other nodes, with the gateway on a random side. The cut is sometimes one-way.
   */
  #partition(leader: string): Promise<void> {
    const others = this.#mesh.nodeIds.filter((id) => id !== leader);
    const pairs = others.map((other) => [leader, other] as const);
    const farSide = this.#random.chance(0.5) ? others : [leader];
    const gatewayPairs = farSide.map((id) => [GATEWAY_PEER, id] as const);
    return this.#cut([...pairs, ...gatewayPairs], this.#random.chance(0.7));
  }

  /** @param both if false, cuts only the direction from the first of each pair to the second */
  async #cut(pairs: readonly (readonly [string, string])[], both = true): Promise<void> {
    const forMs = this.#random.between(CUT_MS.min, CUT_MS.max);
    const rule = { both, cut: true, forMs };
    for (const [from, to] of pairs) await this.#impair({ from, to, ...rule });
    await sleep(forMs);
  }

  async #cutWorker(workerIndex: number): Promise<void> {
    const link = this.#workers.link(workerIndex);
    link.cut(this.#random.pick(CUT_DIRECTIONS));
    await sleepWithin(this.#random, CUT_MS);
    link.heal();
  }

  async #lockOutWorker(workerIndex: number): Promise<void> {
    const link = this.#workers.link(workerIndex);
    link.lockOut();
    await sleepWithin(this.#random, LOCK_OUT_MS);
    link.heal();
  }

  /**
   * Waits for a gateway that was just killed. Throws on a rejection, so that a fault is never skipped silently.
   */
  async #impair(rule: Readonly<Record<string, unknown>>): Promise<void> {
    const call = () => this.#mesh.http.call("PUT", "/chaos/links", rule);
    const { status, body } = await waitFor("a gateway responds to the link rule", async () => {
      const response = await call();
      return response.status !== 503 && response;
    });
    if (status === 200) return;
    throw new FaultRejected(`PUT /chaos/links: ${status} ${JSON.stringify(body)}`);
  }
}
