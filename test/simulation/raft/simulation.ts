// Runs one seed: injects the seed's faults into a cluster, heals it and checks the result.
import { RaftCore } from "../../../src/raft/core/index.js";
import { Clients } from "./clients.js";
import { Cluster } from "./cluster.js";
import { EventQueue, type TimeUs, US_PER_S } from "./event-queue.js";
import { Faults } from "./faults.js";
import { History } from "./history.js";
import { LastingCutsPhase } from "./lasting-cuts.js";
import { checkRegister } from "./linearizability.js";
import type { CoreFactory } from "./node.js";
import { Operator } from "./operator.js";
import { Prng } from "./prng.js";
import { chooseSwarm, type Swarm, type SwarmOverrides } from "./swarm.js";
import { Trace } from "./trace.js";
import { Violation } from "./violation.js";

export interface SimulationOptions extends SwarmOverrides {
  readonly seed: number;
  /** Receives the trace, line by line. */
  readonly onLine?: ((line: string) => void) | undefined;
  /** Called before the first event. */
  readonly onStart?: (cluster: Cluster, events: EventQueue) => void;
  /** Replaces some of the seed's choices. */
  readonly swarm?: Partial<Swarm>;
  /** Replaces the real core. */
  readonly createCore?: CoreFactory;
}

export interface SimulationResult {
  readonly seed: number;
  readonly swarm: Swarm;
  readonly violation: Violation | undefined;
  readonly traceHash: string;
  readonly virtualUs: TimeUs;
  /** Number of inputs that nodes processed. */
  readonly events: number;
  readonly committed: number;
  readonly operations: number;
  readonly unknownOperations: number;
  /** Number of histories whose check reached the step limit. */
  readonly undecided: number;
  /** Whether liveness was checked with some links permanently down and a server that reached a majority. */
  readonly hadLastingCuts: boolean;
}

/**
 * After healing, every client must be served within this time. An election takes under a second, and a stuck
 * leadership transfer or a snapshot takes a few more. The rest is margin.
 */
const HEALED_WITHIN_US = 60 * US_PER_S;
const HEALED_CHECK_EVERY_US = US_PER_S / 4;

/** Runs a seed. Violations by the core are returned in the result, not thrown. */
export const simulate = (options: SimulationOptions): SimulationResult => {
  const prng = new Prng(options.seed);
  const swarm = { ...chooseSwarm(prng.fork("swarm"), options), ...options.swarm };
  const events = new EventQueue();
  const trace = new Trace(events, options.onLine);
  const history = new History();
  const run = { committed: 0, undecided: 0, hadLastingCuts: false };
  let violation: Violation | undefined;
  try {
    const createCore = options.createCore ?? ((core) => new RaftCore(core));
    const cluster = new Cluster(events, prng.fork("cluster"), swarm, trace, createCore);
    options.onStart?.(cluster, events);
    const clients = new Clients(events, prng.fork("clients"), cluster, history, swarm);
    const faults = new Faults(events, prng.fork("faults"), cluster, trace);
    const operator = new Operator(events, prng.fork("operator"), cluster, trace);
    try {
      clients.start();
      faults.start(swarm);
      operator.start(swarm);
      while (events.runNext(swarm.faultsDurationUs));
      trace.log("all", () => "the faults are healed");
      operator.stop();
      faults.stop();
      cluster.heal();
      clients.expectProgress();
      runUntilServed(events, cluster, clients);
      const { lastingCuts } = swarm;
      if (lastingCuts !== undefined && mustSurviveLastingCuts(swarm)) {
        const phase = new LastingCutsPhase(events, prng.fork("lasting cuts"), cluster, trace);
        run.hadLastingCuts = phase.run(lastingCuts);
        clients.expectProgress();
        runUntilServed(events, cluster, clients);
      }
    } finally {
      run.committed = cluster.invariants.global.commit;
    }
    run.undecided = checkHistories(history);
  } catch (error) {
    if (!(error instanceof Violation)) throw error;
    violation = error;
    trace.log("all", () => `VIOLATION of ${error.message}`);
  }
  return {
    seed: options.seed,
    swarm,
    violation,
    traceHash: trace.hash,
    virtualUs: events.now,
    events: trace.count,
    committed: run.committed,
    operations: history.completed,
    unknownOperations: history.unknown,
    undecided: run.undecided,
    hadLastingCuts: run.hadLastingCuts,
  };
};

/**
 * Without these features, servers keep following a leader that has no quorum, or terms grow on partitioned
 * servers.
 */
const mustSurviveLastingCuts = ({ core }: Swarm): boolean =>
  core.checkQuorum && core.preVote && core.catchUp;

/** Checks that the healed cluster serves every client and brings every member up to date before a deadline. */
const runUntilServed = (events: EventQueue, cluster: Cluster, clients: Clients): void => {
  const deadline = events.now + HEALED_WITHIN_US;
  let problem = "no check has run";
  while (events.now < deadline) {
    const until = events.now + HEALED_CHECK_EVERY_US;
    while (events.runNext(until));
    const currentProblem = findLivenessProblem(cluster, clients);
    if (currentProblem === undefined) return;
    problem = currentProblem;
  }
  throw new Violation("liveness after healing", problem);
};

const findLivenessProblem = (cluster: Cluster, clients: Clients): string | undefined => {
  const leader = cluster.leader();
  if (leader === undefined) return "there is no leader";
  if (!clients.hasProgressed()) return "a client cannot complete both a read and a write";
  const membership = cluster.invariants.membershipOf(leader.id);
  if (membership.outgoing.length > 0) return "the configuration stays joint";
  const { commit } = cluster.invariants.global;
  for (const node of cluster.members()) {
    const { id } = node;
    // The load continues, so a node that lags by a few entries counts as up to date.
    if (node.machine.appliedIndex < commit - MAX_LAG) {
      const peer = leader.call((core) => core.status().peers.find((other) => other.id === id));
      const progress = `${node.machine.appliedIndex} of ${commit}`;
      return `${id} has applied ${progress}; ${leader.id} sees ${JSON.stringify(peer)}`;
    }
  }
  return undefined;
};

const MAX_LAG = 5;

/** Returns the number of undecided histories. Throws if a history is not linearizable. */
const checkHistories = (history: History): number => {
  let undecided = 0;
  for (const [key, operations] of history.finish()) {
    const verdict = checkRegister(operations);
    if (verdict.kind === "undecided") undecided += 1;
    if (verdict.kind !== "violation") continue;
    const { stuckAt, linearized } = verdict;
    const last = linearized.slice(-5).map(({ kind, value }) => `${kind} ${value}`);
    throw new Violation(
      "linearizability",
      `register ${key}: no place for ${stuckAt.kind} of ${stuckAt.value} ` +
        `(${stuckAt.invokedAt}..${stuckAt.returnedAt}) after ${last.join(", ")}`,
    );
  }
  return undecided;
};
