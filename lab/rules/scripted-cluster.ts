// A simulated cluster whose only faults are those that a script injects. The simulator's safety checks
// still run at every step.
import { Cluster } from "../../test/simulation/raft/cluster.js";
import { EventQueue, US_PER_S } from "../../test/simulation/raft/event-queue.js";
import type { SimNode } from "../../test/simulation/raft/node.js";
import { Prng } from "../../test/simulation/raft/prng.js";
import { encodeWrite } from "../../test/simulation/raft/state-machine.js";
import { chooseSwarm, type Swarm } from "../../test/simulation/raft/swarm.js";
import { Trace } from "../../test/simulation/raft/trace.js";
import { PropertyViolation } from "../check/properties.js";
import type { Recorder } from "../check/recorder.js";
import { coresFor, linesFor, observe } from "./raft.js";

/** Several election timeouts. */
const SETTLE_US = 4 * US_PER_S;
const PROGRESS_TIMEOUT_US = 60 * US_PER_S;

export interface ClusterOptions extends Partial<Swarm["core"]> {
  readonly nodes: number;
  /** Entries between snapshots, each of which compacts the whole log. Default: no snapshots. */
  readonly snapshotEvery?: number;
}

export class ScriptedCluster {
  readonly #events = new EventQueue();
  readonly #trace: Trace;
  readonly #cluster: Cluster;

  constructor(seed: number, options: ClusterOptions, recorder: Recorder) {
    const { nodes, snapshotEvery = Infinity, ...overrides } = options;
    const prng = new Prng(seed);
    const chosen = chooseSwarm(prng.fork("swarm"), { nodes });
    const core = { ...chosen.core, preVote: true, checkQuorum: true, catchUp: false, ...overrides };
    const swarm = { ...chosen, learners: 0, snapshotEvery, keepEntries: 0, core };
    this.#trace = new Trace(this.#events, linesFor(recorder));
    this.#cluster = new Cluster(this.#events, prng, swarm, this.#trace, coresFor(recorder));
    observe(this.#cluster, this.#events, recorder);
    this.#cluster.heal();
  }

  get nodes(): readonly SimNode[] {
    return this.#cluster.nodes;
  }

  others(node: SimNode): SimNode[] {
    return this.nodes.filter((other) => other !== node);
  }

  /** Cuts every link between two groups, and returns a function that restores them. */
  cut(left: readonly SimNode[], right: readonly SimNode[]): () => void {
    const leftIds = left.map(({ id }) => id);
    const rightIds = right.map(({ id }) => id);
    this.#trace.log("net", () => `${leftIds.join()} disconnected from ${rightIds.join()}`);
    const repair = this.#cluster.network.separate(leftIds, rightIds);
    return () => {
      this.#trace.log("net", () => `${leftIds.join()} reconnected to ${rightIds.join()}`);
      repair();
    };
  }

  /** Drops the messages in one direction only. */
  cutOneWay(from: SimNode, to: SimNode): () => void {
    this.#trace.log("net", () => `the link from ${from.id} to ${to.id} fails`);
    return this.#cluster.network.cut(from.id, to.id);
  }

  isolate(node: SimNode): () => void {
    return this.cut([node], this.others(node));
  }

  /** Runs for several election timeouts. */
  settle(afterEachEvent?: () => void): void {
    const until = this.#events.now + SETTLE_US;
    while (this.#events.runNext(until)) afterEachEvent?.();
  }

  /** Runs until one of the nodes is elected. */
  elect(candidates: readonly SimNode[] = this.nodes): SimNode {
    return this.#runUntil("no leader was elected", () => candidates.find((node) => node.isLeader));
  }

  /** Proposes an entry, and runs until the leader commits it. */
  commit(leader: SimNode): void {
    leader.propose([encodeWrite(0, 0, 0)], () => undefined);
    const index = leader.call((core) => core.lastIndex()) ?? Infinity;
    const { global } = this.#cluster.invariants;
    this.#runUntil(`entry ${index} was not committed`, () => global.commit >= index || undefined);
  }

  #runUntil<Found>(failure: string, find: () => Found | undefined): Found {
    const deadline = this.#events.now + PROGRESS_TIMEOUT_US;
    do {
      const found = find();
      if (found !== undefined) return found;
    } while (this.#events.runNext(deadline));
    throw new PropertyViolation("liveness", `${failure}, although a majority was connected`);
  }
}
