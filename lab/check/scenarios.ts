// The runs of each scenario. The seeds are fixed, so the same code always gets the same verdict.
import type { ScenarioName } from "../exercises.js";
import { ownershipRun } from "../rules/ownership.js";
import { raftRun } from "../rules/raft.js";
import type { Run } from "./run.js";
import { scriptedRuns } from "../rules/scripts.js";

function seeds(first: number, count: number): number[] {
  return Array.from({ length: count }, (_, offset) => first + offset);
}

export const SCENARIOS: Record<ScenarioName, readonly Run[]> = {
  // Scripts and small clusters come first, because their traces are easier to read.
  raft: [
    ...seeds(1, 4).flatMap(scriptedRuns),
    ...seeds(1, 30).map((seed) => raftRun(seed, 3)),
    ...seeds(101, 3).map((seed) => raftRun(seed, 1)),
    ...seeds(201, 7).map((seed) => raftRun(seed, 2)),
    ...seeds(301, 8).map((seed) => raftRun(seed, 4)),
    ...seeds(401, 8).map((seed) => raftRun(seed, 5)),
  ],
  ownership: seeds(1, 100).map(ownershipRun),
};
