// Injects faults into a mesh of processes. Each fault heals automatically: `up` restarts killed processes, and
// frozen ones are resumed.
import { setTimeout as pause } from "node:timers/promises";
import { GATEWAY_PEER, REDIS_PEER } from "../../src/rpc/links/link-rule.js";
import type { Prng } from "../simulation/prng.js";
import type { MeshProcess } from "../support/mesh-process.js";
import { waitFor } from "../support/wait-for.js";
import type { Way } from "../support/worker-link.js";
import type { ApplicationWorkers } from "./application-workers.js";
import type { Frozen } from "./journal-check.js";
import { MACHINE_FAULTS, type MachineFaults } from "./machine-faults.js";
import {
  FREEZE_MS,
  GROUP_FAULTS,
  pauseWithin,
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
const CUT_WAYS: readonly (readonly Way[])[] = [["up", "down"], ["up"], ["down"]];

/** No fault outlasts the default lease, so odd seeds use one that expires during freezes and cuts. */
export function leaseSettingOf(seed: number): { readonly leaseMs?: number } {
  return seed % 2 === 1 ? { leaseMs: 2_000 } : {};
}

/** Thrown if the mesh rejects a fault, because the run would then prove nothing. */
export class FaultRefused extends Error {
  override readonly name = "FaultRefused";
}

export class FaultInjection {
  readonly #mesh: MeshProcess;
  readonly #workers: ApplicationWorkers;
  readonly #redis: TorturedRedis;
  readonly #machine: MachineFaults;
  readonly #random: Prng;
  readonly frozen: Frozen[] = [];
  readonly done: Record<string, number> = {};
  /** Whether Redis may have lost data, such as task outcomes that only it held. */
  redisLost = false;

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
        return this.#kill(this.#mesh.nodePid(this.#someNode()));
      case "kill-leader":
        return this.#kill(this.#mesh.nodePid(await this.#mesh.leaderId()));
      case "freeze-node":
        return this.#freeze(this.#mesh.nodePid(this.#someNode()));
      case "freeze-leader":
        return this.#freeze(this.#mesh.nodePid(await this.#mesh.leaderId()));
      case "kill-gateway":
        return this.#kill(this.#mesh.gatewayPid());
      case "cut-link": {
        const own = this.#someNode();
        const others = this.#mesh.nodeIds.filter((other) => other !== own);
        return this.#cut([[own, others[this.#random.below(others.length)] ?? own]]);
      }
      case "isolate-node": {
        const own = this.#someNode();
        const others = this.#mesh.nodeIds.filter((other) => other !== own);
        return this.#cut(others.map((other) => [own, other]));
      }
      case "partition":
        return this.#partition(await this.#mesh.leaderId());
      case "cut-redis":
        return this.#cut([[this.#someNode(), REDIS_PEER]]);
      case "kill-worker":
        return this.#kill(this.#workers.pid(this.#someWorker()));
      case "freeze-worker":
        return this.#freeze(this.#workers.pid(this.#someWorker()));
      case "cut-worker":
        return this.#cutWorker(this.#someWorker());
      case "reset-worker":
        this.#workers.link(this.#someWorker()).reset();
        return;
      case "lock-out-worker":
        return this.#lockOutWorker(this.#someWorker());
      case "set-clock":
      case "second-process":
        return this.#machine.injectFault(fault, this.#mesh, this.#someNode(), this.#random);
      default:
        this.redisLost ||= this.#redis.mayLose(fault);
        return this.#redis.injectFault(fault);
    }
  }

  #someNode(): string {
    return this.#mesh.nodeIds[this.#random.below(this.#mesh.nodeIds.length)] ?? "";
  }

  #someWorker(): number {
    return this.#random.below(this.#workers.count);
  }

  #kill(pid: number): Promise<void> {
    process.kill(pid, "SIGKILL");
    return Promise.resolve();
  }

  async #freeze(pid: number): Promise<void> {
    const fromNs = process.hrtime.bigint();
    process.kill(pid, "SIGSTOP");
    await pauseWithin(this.#random, FREEZE_MS);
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
    const far = this.#random.chance(0.5) ? others : [leader];
    const ofGateway = far.map((id) => [GATEWAY_PEER, id] as const);
    return this.#cut([...pairs, ...ofGateway], this.#random.chance(0.7));
  }

  /** @param both if false, cuts only the direction from the first of each pair to the second */
  async #cut(pairs: readonly (readonly [string, string])[], both = true): Promise<void> {
    const forMs = this.#random.between(CUT_MS.min, CUT_MS.max);
    const rule = { both, cut: true, forMs };
    for (const [from, to] of pairs) await this.#impair({ from, to, ...rule });
    await pause(forMs);
  }

  async #cutWorker(at: number): Promise<void> {
    const link = this.#workers.link(at);
    link.cut(this.#random.pick(CUT_WAYS));
    await pauseWithin(this.#random, CUT_MS);
    link.heal();
  }

  async #lockOutWorker(at: number): Promise<void> {
    const link = this.#workers.link(at);
    link.lockOut();
    await pauseWithin(this.#random, LOCK_OUT_MS);
    link.heal();
  }

  /**
   * Waits for a gateway that was just killed. Throws on a rejection, so that a fault is never skipped silently.
   */
  async #impair(rule: Readonly<Record<string, unknown>>): Promise<void> {
    const call = () => this.#mesh.http.call("PUT", "/chaos/links", rule);
    const { status, body } = await waitFor("a gateway responds to the link rule", async () => {
      const answer = await call();
      return answer.status !== 503 && answer;
    });
    if (status === 200) return;
    throw new FaultRefused(`PUT /chaos/links: ${status} ${JSON.stringify(body)}`);
  }
}
