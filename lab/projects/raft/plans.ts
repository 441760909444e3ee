// The plans that a Raft node is checked against: the situations that Raft's rules exist for, and random faults.
import { Prng } from "../../../test/simulation/raft/prng.js";
import { type Run, seeds } from "../../check/run.js";
import { type Action, oneOf, worldRun } from "../../simulator/world.js";
import { Cluster, type Level, nodeIds, type RaftCode } from "./cluster.js";

type Step = Action<Cluster>;

interface Plan {
  readonly size: number;
  readonly steps: readonly Step[];
}

/** A few heartbeats. */
const SETTLE_MS = 350;
/** More than a typical limit on the entries of one message. */
const LONG_LOG = 70;
const RANDOM_RUNS = 400;

const partition =
  (...group: string[]): Step =>
  (cluster) =>
    cluster.partition(group);
const elect =
  (id: string): Step =>
  (cluster) =>
    cluster.promote(id, "leader");
const campaign =
  (id: string): Step =>
  (cluster) =>
    cluster.promote(id, "candidate");
const submit =
  (id: string | undefined, count = 1): Step =>
  (cluster) =>
    cluster.submit(count, id);
const serve =
  (...majority: string[]): Step =>
  (cluster) =>
    cluster.serve(majority);
const stall =
  (from: string, to: string): Step =>
  (cluster) =>
    cluster.world.stall(from, to);
const crash =
  (id: string): Step =>
  (cluster) =>
    cluster.server(id).process.crash();
const crashAfterSend =
  (id: string): Step =>
  (cluster) =>
    (cluster.server(id).process.crashesAfterSend = true);
const restart =
  (id: string): Step =>
  (cluster) =>
    cluster.server(id).process.crashFor(0);
const settle: Step = (cluster) => cluster.world.wait(SETTLE_MS);
const awaitCommit: Step = (cluster) => cluster.awaitCommit();
const release: Step = (cluster) => cluster.world.release();
const reorder: Step = (cluster) => cluster.world.release("in reverse order");
const stable: Step = (cluster) => cluster.expectStableLeader();
const recordMessages: Step = (cluster) => (cluster.world.network.recordsPackets = true);
const duplicate: Step = (cluster) => cluster.setNetwork("duplicates messages");
const reliable: Step = (cluster) => cluster.setNetwork("is reliable");

const plan = (size: number, ...steps: (Step | Step[])[]): Plan => ({ size, steps: steps.flat() });

/** Elects the first node with the votes of the others. */
const electBy = (id: string, ...voters: string[]): Step[] => [partition(id, ...voters), elect(id)];

/** n3 takes over with n2, and so overwrites anything that only n1 has. */
const n3TakesOver = [...electBy("n3", "n2"), serve("n2", "n3")];

const ELECTION_PLANS: readonly Plan[] = [
  plan(3, stable),
  // The leader crashes, or is partitioned and returns.
  plan(3, elect("n1"), crash("n1"), serve("n2", "n3"), stable),
  plan(5, elect("n1"), serve("n3", "n4", "n5"), stable),
  // Two candidates of one term ask the same voter, which may restart in between.
  plan(3, electBy("n1", "n2"), settle, electBy("n3", "n2")),
  plan(3, electBy("n1", "n2"), restart("n2"), electBy("n3", "n2")),
  plan(3, crashAfterSend("n2"), electBy("n1", "n2"), restart("n2"), electBy("n3", "n2")),
  // The winner restarts, and is asked for its vote in the same term.
  plan(3, electBy("n1", "n2"), restart("n1"), electBy("n3", "n1")),
  // Neither half of a cluster is a majority.
  plan(4, electBy("n1", "n2"), elect("n3")),
  // One vote arrives twice.
  plan(5, duplicate, electBy("n1", "n2"), reliable, elect("n3")),
  // A vote arrives after its term.
  plan(
    3,
    partition("n3"),
    stall("n2", "n1"),
    campaign("n1"),
    settle,
    partition("n1"),
    campaign("n1"),
    elect("n2"),
    release,
  ),
  // A candidate gets one vote in each of two terms.
  plan(
    5,
    partition("n1", "n2"),
    campaign("n1"),
    settle,
    partition("n1", "n3"),
    campaign("n1"),
    settle,
    elect("n2"),
  ),
  plan(1, stable, restart("n1")),
  // The messages of an earlier leader arrive again.
  plan(3, recordMessages, stable, serve("n1", "n2"), serve("n2", "n3"), serve("n1", "n3"), stable),
];

/** Figure 8 of the paper, on three nodes: n1 replicates entries of its old term, while n3 has a newer entry. */
const oldTermCommit = (entries: number): Plan =>
  plan(
    3,
    [elect("n1"), settle, partition("n1"), submit("n1", entries), restart("n1")],
    [elect("n3"), partition("n3"), submit("n3"), crash("n3")],
    [elect("n1"), awaitCommit, partition("n1"), restart("n3")],
    n3TakesOver,
  );

/** n1 leads, and n2 is its only follower. */
const n3Lags = [elect("n1"), settle, partition("n3")];

/** n1 is isolated with uncommitted entries, and the other nodes commit different ones. */
const n1Diverges = (uncommitted: number, committed: number): Step[] => [
  ...[elect("n1"), settle, partition("n1"), submit("n1", uncommitted)],
  ...[elect("n2"), submit("n2", committed), settle],
];

const REPLICATION_PLANS: readonly Plan[] = [
  // A follower must reject a task, and a whole cluster must recover from its disks.
  plan(3, elect("n1"), submit("n2"), submit("n1", 4), settle, nodeIds(3).map(restart)),
  // A leader in a minority receives a task.
  plan(3, elect("n1"), settle, partition("n1"), submit("n1"), n3TakesOver),
  plan(4, elect("n1"), settle, partition("n1", "n2"), submit("n1"), settle),
  // A node that missed a task campaigns. The only other node with the task may restart first.
  plan(3, n3Lags, submit("n1"), awaitCommit, n3TakesOver),
  plan(3, n3Lags, submit("n1"), awaitCommit, partition("n1"), restart("n2"), n3TakesOver),
  plan(
    3,
    n3Lags,
    stall("n1", "n2"),
    submit("n1"),
    settle,
    crashAfterSend("n2"),
    reorder,
    awaitCommit,
    partition("n1"),
    restart("n2"),
    n3TakesOver,
  ),
  // The longest log is outdated.
  plan(3, n1Diverges(4, 1), restart("n1"), restart("n3"), electBy("n1", "n3"), serve("n1", "n3")),
  // A new leader must repair a log that has the right length but the wrong entries.
  plan(3, n1Diverges(3, 1), electBy("n3", "n1"), serve("n1", "n3")),
  plan(3, n1Diverges(3, 4), partition(), settle),
  // A deposed leader learns the new term from a follower's rejection, and must not retry in that term.
  ...[[], [restart("n1"), ...electBy("n1", "n3"), partition("n1")]].map((reelection) =>
    plan(
      3,
      [elect("n1"), settle, partition("n1"), submit("n1", 3), ...reelection],
      [elect("n2"), submit("n2"), awaitCommit, partition("n2"), settle],
      serve("n1", "n3"),
    ),
  ),
  oldTermCommit(1),
  oldTermCommit(LONG_LOG),
  // An old, shorter request arrives after a longer one.
  plan(
    3,
    n3Lags,
    stall("n1", "n2"),
    submit("n1"),
    settle,
    submit("n1"),
    settle,
    reorder,
    awaitCommit,
    n3TakesOver,
  ),
  // An old response arrives after the leader has appended more.
  plan(
    3,
    n3Lags,
    stall("n2", "n1"),
    submit("n1"),
    settle,
    partition("n1"),
    submit("n1"),
    release,
    n3TakesOver,
  ),
  // A follower falls far behind, and then receives the leader's requests out of order.
  plan(
    3,
    elect("n1"),
    stall("n1", "n3"),
    submit("n1", 4),
    settle,
    submit("n1", 4),
    settle,
    reorder,
    restart("n3"),
  ),
  // A leader is reelected after its entries were replaced. What it knew about n2 no longer holds.
  ...[release, settle].map((step) =>
    plan(
      5,
      [
        elect("n1"),
        settle,
        partition("n1", "n2"),
        stall("n2", "n1"),
        submit("n1", 6),
        settle,
        step,
      ],
      [elect("n3"), submit("n3"), settle, partition("n2"), settle, settle],
      [...electBy("n1", "n4", "n5"), settle, partition("n1", "n4"), submit("n1"), settle, release],
      serve("n2", "n3", "n5"),
    ),
  ),
];

function randomPlan(prng: Prng): Plan {
  const size = oneOf(prng, [2, 3, 3, 3, 3, 4, 5, 5]);
  const steps = Array.from({ length: 24 }, () => {
    const ids = prng.shuffled(nodeIds(size));
    const [a = "", b = ""] = ids;
    const majority = ids.slice(0, Math.floor(size / 2) + 1);
    const durationMs = Math.ceil(prng.exponential(400));
    const run: Step = (cluster) => cluster.run(durationMs);
    const tasks = submit(undefined, prng.between(1, 3));
    return oneOf<Step | Step[]>(prng, [
      run,
      [tasks, run],
      [tasks, (cluster) => cluster.awaitCommit(SETTLE_MS)],
      tasks,
      [partition(...majority), elect(a)],
      serve(...majority),
      partition(...ids.slice(0, prng.below(size))),
      restart(a),
      oneOf(prng, [crash(a), crashAfterSend(a)]),
      stall(a, b),
      oneOf(prng, [release, reorder]),
      (cluster) => cluster.setNetwork("loses, duplicates and delays messages"),
    ]);
  });
  return plan(size, ...steps);
}

function runsOf(plans: readonly Plan[], code: RaftCode, level: Level): Run[] {
  return plans.map(({ size, steps }, seed) =>
    worldRun(seed, (world) => new Cluster(world, code, level, size), steps),
  );
}

export function scriptedRaftRuns(code: RaftCode, level: Level): Run[] {
  return runsOf(
    [...ELECTION_PLANS, ...(level === "election" ? [] : REPLICATION_PLANS)],
    code,
    level,
  );
}

/** Scripts come first, because their traces are easier to read. */
export function runs(code: RaftCode, level: Level): Run[] {
  const random = seeds(1, RANDOM_RUNS).map((seed) => randomPlan(new Prng(seed)));
  return [...scriptedRaftRuns(code, level), ...runsOf(random, code, level)];
}
