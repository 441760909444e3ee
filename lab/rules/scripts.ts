// The situations that the core's extensions exist for: compaction, reads and pre-vote. Random faults rarely
// produce them, and a script gives a shorter trace.
import { Violation } from "../../test/simulation/raft/violation.js";
import { PropertyViolation } from "../check/properties.js";
import type { Run } from "../check/run.js";
import { fromViolation } from "./raft.js";
import { type ClusterOptions, ScriptedCluster } from "./scripted-cluster.js";

const SEVERAL_ENTRIES = 5;
/** Lets the leader send every entry without waiting for an acknowledgement. */
const WIDE_WINDOW = {
  maxEntriesBytes: 1 << 20,
  maxInflightBytes: 1 << 20,
  maxInflightMessages: 64,
};

/** Acknowledgements are lost, so the leader resends entries that the follower has since compacted. */
function resendAfterCompaction(cluster: ScriptedCluster): void {
  const leader = cluster.elect();
  const [follower] = cluster.others(leader);
  if (follower === undefined) throw new Error("the script needs a follower");
  leader.disableSnapshots();
  cluster.settle();
  const repair = cluster.cutOneWay(follower, leader);
  for (let count = 0; count < SEVERAL_ENTRIES; count += 1) {
    cluster.commit(leader);
    cluster.settle();
  }
  const reconnect = cluster.isolate(follower);
  cluster.commit(leader);
  leader.call((core) => core.reportUnreachable(follower.id));
  repair();
  reconnect();
  cluster.settle();
}

/** A leader receives a read before it learns that it has been replaced. */
function readFromDeposedLeader(cluster: ScriptedCluster): void {
  const first = cluster.elect();
  cluster.commit(first);
  cluster.isolate(first);
  cluster.commit(cluster.elect(cluster.others(first)));
  first.readIndex(() => undefined);
  cluster.settle();
}

/** A leader receives a read before it learns what its predecessor committed. */
function readFromNewLeader(cluster: ScriptedCluster): void {
  const first = cluster.elect();
  cluster.commit(first);
  cluster.isolate(first);
  cluster.elect(cluster.others(first)).readIndex(() => undefined);
  cluster.settle();
}

/** A follower loses only its link to the leader, and later reconnects. */
function returningFollower(cluster: ScriptedCluster): void {
  cluster.settle();
  const leader = cluster.elect();
  const follower = cluster.others(leader).slice(0, 1);
  const expectSameLeader = (): void => {
    if (leader.isLeader) return;
    const detail = `${leader.id} had a majority, but ${follower[0]?.id} forced it to step down`;
    throw new PropertyViolation("leader stability", detail);
  };
  const reconnect = cluster.cut(follower, [leader]);
  cluster.settle(expectSameLeader);
  reconnect();
  cluster.settle(expectSameLeader);
}

/** Check-quorum is off in the script in which it would hide a mistake. */
const SCRIPTS: readonly (readonly [(cluster: ScriptedCluster) => void, ClusterOptions])[] = [
  [resendAfterCompaction, { nodes: 3, snapshotEvery: 2, ...WIDE_WINDOW }],
  [readFromDeposedLeader, { nodes: 3, checkQuorum: false }],
  [readFromNewLeader, { nodes: 3 }],
  [returningFollower, { nodes: 3 }],
];

export function scriptedRuns(seed: number): Run[] {
  return SCRIPTS.map(([script, options]) => ({
    play(recorder) {
      try {
        script(new ScriptedCluster(seed, options, recorder));
      } catch (error) {
        throw error instanceof Violation ? fromViolation(error) : error;
      }
    },
  }));
}
