// A cluster of Raft nodes, and the actions that a plan performs on it. Actions steer only the timers and the
// network, so they work with any message format. An action gives up silently, unless its comment requires progress.
import { US_PER_MS } from "../../../test/simulation/raft/event-queue.js";
import { PropertyViolation } from "../../check/properties.js";
import type { RaftHost, RaftNode } from "../../interfaces/raft.js";
import { RELIABLE_NETWORK, type World } from "../../simulator/world.js";
import { SafetyChecker } from "./safety.js";
import { Server } from "./server.js";

export interface RaftCode {
  readonly RaftNode: new (host: RaftHost) => RaftNode;
}

/** How much of Raft the check requires. Each level includes the ones before it. */
export type Level = "election" | "replication" | "snapshot";

const SNAPSHOT_EVERY = 3;
/** Enough for a few elections or heartbeats. */
const ACTION_TIMEOUT_MS = 3_000;
const ELECTED_WITHIN_MS = 10_000;
const APPLIED_WITHIN_MS = 30_000;
const RESUBMIT_INTERVAL_MS = 2_000;
const STABLE_FOR_MS = 5_000;
const REPLAYED_MESSAGES = 100;

const NETWORKS = {
  "is reliable": RELIABLE_NETWORK,
  "duplicates messages": { ...RELIABLE_NETWORK, duplicateProbability: 1 },
  "loses, duplicates and delays messages": {
    ...RELIABLE_NETWORK,
    lossProbability: 0.15,
    duplicateProbability: 0.05,
    stragglerProbability: 0.2,
    meanStragglerDelayUs: 400 * US_PER_MS,
  },
};

export const nodeIds = (size: number): string[] =>
  Array.from({ length: size }, (_, at) => `n${at + 1}`);

export class Cluster {
  readonly #servers: Server[] = [];
  readonly #safety: SafetyChecker;
  /** The nodes whose timers run, in addition to those of leaders. */
  #mayTimeOut: readonly Server[] = [];
  #partition: { readonly text: string; readonly repair: () => void } | undefined;

  constructor(
    readonly world: World,
    code: RaftCode,
    readonly level: Level,
    size: number,
  ) {
    this.#safety = new SafetyChecker(this.#servers, world.recorder);
    for (const id of nodeIds(size)) {
      const server = new Server(id, world, {
        create: (host) => new code.RaftNode(host),
        peers: nodeIds(size).filter((peer) => peer !== id),
        safety: this.#safety,
        snapshotEvery: level === "snapshot" ? SNAPSHOT_EVERY : Infinity,
        onStatusChange: () => this.#allowTimeouts(this.#mayTimeOut),
      });
      this.#servers.push(server);
    }
    for (const { process } of this.#servers) process.start();
  }

  server(id: string): Server {
    const server = this.#servers.find((one) => one.id === id);
    if (server === undefined) throw new Error(`there is no node ${id}`);
    return server;
  }

  /** Separates these nodes from the others, and removes any earlier partition. */
  partition(group: readonly string[]): void {
    const rest = nodeIds(this.#servers.length).filter((id) => !group.includes(id));
    const sides = [group.toSorted().join(" "), rest.join(" ")].sort();
    const text = sides.includes("") ? undefined : `partition: ${sides.join(" | ")}`;
    if (text === this.#partition?.text) return;
    this.#partition?.repair();
    this.#partition =
      text === undefined ? undefined : { text, repair: this.world.network.separate(group, rest) };
    this.world.recorder.add("fault", "", text ?? "the partition heals");
  }

  setNetwork(name: keyof typeof NETWORKS): void {
    if (this.world.network.conditions === NETWORKS[name]) return;
    this.world.network.conditions = NETWORKS[name];
    this.world.recorder.add("fault", "", `the network ${name}`);
  }

  /** Lets only this node time out, until it has the role in a new term. */
  promote(id: string, role: "candidate" | "leader"): void {
    const server = this.server(id);
    const before = server.status;
    if (!server.process.isUp) return;
    this.#allowTimeouts([server]);
    this.world.waitUntil(
      () => server.status !== before && server.status.role === role,
      ACTION_TIMEOUT_MS,
    );
    this.#allowTimeouts([]);
  }

  /** Lets all nodes time out. */
  run(durationMs: number): void {
    this.#allowTimeouts(this.#servers);
    this.world.wait(durationMs);
    this.#allowTimeouts([]);
  }

  /** Submits tasks to a node, or else to every node that considers itself the leader. */
  submit(count: number, id?: string): string[] {
    if (this.level === "election") return [];
    const targets = this.#servers.filter((server) =>
      id === undefined ? server.isLeader : server.id === id,
    );
    return targets.flatMap((server) =>
      Array.from({ length: count }, () => {
        const task = this.#safety.newTask();
        this.world.recorder.add("detail", server.id, `receives ${task} from a client`);
        server.propose(task);
        return task;
      }),
    );
  }

  /** Runs until the instant at which another entry is committed. */
  awaitCommit(timeoutMs = ACTION_TIMEOUT_MS): void {
    const { commitIndex } = this.#safety;
    if (this.level !== "election")
      this.world.waitUntil(() => this.#safety.commitIndex > commitIndex, timeoutMs);
  }

  /** Removes all faults within a majority, and requires it to elect a leader and apply a new task. */
  serve(majority: readonly string[]): void {
    const group = majority.toSorted().map((id) => this.server(id));
    this.setNetwork("is reliable");
    this.partition(majority);
    for (const { process } of group) {
      process.crashesAfterSend = false;
      process.start();
    }
    this.world.release();
    this.#allowTimeouts(group);
    this.#expectLeader(group);
    if (this.level !== "election") this.#expectApplied(group);
    this.#allowTimeouts([]);
  }

  /** Requires that elections stop in a cluster without faults. */
  expectStableLeader(): void {
    this.finish();
    this.#allowTimeouts(this.#servers);
    // An election may still be in progress.
    this.world.wait(ACTION_TIMEOUT_MS);
    const leader = this.#expectLeader(this.#servers);
    const { status } = leader;
    if (this.world.network.recordsPackets) {
      this.world.recorder.add("fault", "", "copies of old messages arrive");
      for (let count = 0; count < REPLAYED_MESSAGES; count += 1) this.world.network.replay();
    }
    if (!this.world.waitUntil(() => leader.status !== status, STABLE_FOR_MS)) return;
    throw new PropertyViolation(
      "leader stability",
      `${leader.id} stopped leading term ${status.term}, although nothing had failed`,
    );
  }

  finish(): void {
    this.serve(nodeIds(this.#servers.length));
  }

  #expectLeader(group: readonly Server[]): Server {
    const agreedLeader = (): Server | undefined => {
      const leader = group.find(({ isLeader }) => isLeader);
      const follows = ({ status }: Server): boolean =>
        status.role === "follower" && status.term === leader?.status.term;
      return group.every((server) => server === leader || follows(server)) ? leader : undefined;
    };
    this.world.waitUntil(() => agreedLeader() !== undefined, ELECTED_WITHIN_MS);
    const leader = agreedLeader();
    if (leader !== undefined) return leader;
    const roles = group
      .map(({ id, status }) => `${id} is ${status.role} in term ${status.term}`)
      .join(", ");
    const majority = `${group.length} of ${this.#servers.length} nodes`;
    throw new PropertyViolation(
      "liveness",
      `${majority} were connected for ${ELECTED_WITHIN_MS} ms, but did not agree on a leader: ${roles}`,
    );
  }

  /** Submits again if necessary, because a new leader commits nothing until it has an entry of its own term. */
  #expectApplied(group: readonly Server[]): void {
    const tasks: string[] = [];
    const hasApplied = ({ appliedIndex }: Server): boolean =>
      tasks.some((task) => this.#safety.indexOf(task) <= appliedIndex);
    for (let waitedMs = 0; waitedMs < APPLIED_WITHIN_MS; waitedMs += RESUBMIT_INTERVAL_MS) {
      const leader = this.#expectLeader(group);
      if (!hasApplied(leader)) tasks.push(...this.submit(1, leader.id));
      if (this.world.waitUntil(() => group.every(hasApplied), RESUBMIT_INTERVAL_MS)) return;
    }
    const behind = group.filter((server) => !hasApplied(server)).map(({ id }) => id);
    this.world.recorder.node = behind[0] ?? "";
    throw new PropertyViolation(
      "liveness",
      `${behind.join(", ")} did not apply ${tasks[0]} within ${APPLIED_WITHIN_MS} ms, although a majority was connected`,
    );
  }

  #allowTimeouts(servers: readonly Server[]): void {
    this.#mayTimeOut = servers;
    for (const server of this.#servers)
      server.process.holdTimers(!server.isLeader && !servers.includes(server));
  }
}
