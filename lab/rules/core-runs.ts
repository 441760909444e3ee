// The runs that check a rule inside the product's Raft core.
import { type Run, seeds } from "../check/run.js";
import { scriptedRaftRuns } from "../projects/raft/plans.js";
import { CoreNode } from "./core-node.js";
import { raftRun } from "./raft.js";
import { scriptedRuns } from "./scripts.js";

/** Scripts and small clusters come first, because their traces are easier to read. */
export function runs(): Run[] {
  return [
    ...scriptedRaftRuns({ RaftNode: CoreNode }, "replication"),
    ...seeds(1, 4).flatMap(scriptedRuns),
    ...seeds(1, 30).map((seed) => raftRun(seed, 3)),
    ...seeds(101, 3).map((seed) => raftRun(seed, 1)),
    ...seeds(201, 7).map((seed) => raftRun(seed, 2)),
    ...seeds(301, 8).map((seed) => raftRun(seed, 4)),
    ...seeds(401, 8).map((seed) => raftRun(seed, 5)),
  ];
}
