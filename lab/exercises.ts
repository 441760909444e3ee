// The exercises, in order. Signatures, contracts and solutions are read from the source files named here.

/** An exported function or class that the learner replaces. */
export interface Target {
  /** Relative to the repository root. */
  readonly file: string;
  readonly name: string;
}

export type ScenarioName = "raft" | "ownership";

export interface Exercise {
  readonly name: string;
  readonly title: string;
  /** The concept page, relative to the repository root. */
  readonly page: string;
  readonly targets: readonly Target[];
  readonly scenario: ScenarioName;
  /** Selects the trace lines that help to explain a failure. */
  readonly relevant: RegExp;
}

const CORE = "src/raft/core";
const VOTES = /vote-re\w+ t\d+ (?!pre)|is (leader|candidate)/;
const APPENDS = /append-re|is leader|commits/;

export const EXERCISES: readonly Exercise[] = [
  {
    name: "vote",
    title: "Granting a vote",
    page: "docs/concepts/consensus.md",
    targets: [{ file: `${CORE}/election.ts`, name: "shouldGrantVote" }],
    scenario: "raft",
    relevant: VOTES,
  },
  {
    name: "count",
    title: "Counting votes",
    page: "docs/concepts/consensus.md",
    targets: [{ file: `${CORE}/quorum/majority.ts`, name: "majorityVote" }],
    scenario: "raft",
    relevant: VOTES,
  },
  {
    name: "append",
    title: "The log consistency check",
    page: "docs/concepts/replication.md",
    targets: [{ file: `${CORE}/append-entries.ts`, name: "checkConsistency" }],
    scenario: "raft",
    relevant: APPENDS,
  },
  {
    name: "commit",
    title: "The commit rule",
    page: "docs/concepts/replication.md",
    targets: [
      { file: `${CORE}/quorum/majority.ts`, name: "majorityIndex" },
      { file: `${CORE}/commit.ts`, name: "nextCommitIndex" },
    ],
    scenario: "raft",
    relevant: APPENDS,
  },
  {
    name: "pre-vote",
    title: "Pre-vote",
    page: "docs/concepts/pre-vote.md",
    targets: [{ file: `${CORE}/election.ts`, name: "shouldGrantPreVote" }],
    scenario: "raft",
    relevant: /vote-re|is (leader|candidate|pre-candidate|follower)/,
  },
  {
    name: "read",
    title: "Linearizable reads",
    page: "docs/concepts/reads.md",
    targets: [
      { file: `${CORE}/read-index.ts`, name: "isCommitCurrent" },
      { file: `${CORE}/read-index.ts`, name: "isRoundConfirmed" },
    ],
    scenario: "raft",
    relevant: /read[ -]index|heartbeat-response t\d+ round=[1-9]|append-response|is leader|commits/,
  },
  {
    name: "lease",
    title: "Lease expiry",
    page: "docs/concepts/lease.md",
    targets: [{ file: "src/worker/agent/lease.ts", name: "WorkerLease" }],
    scenario: "ownership",
    relevant: /keepalive|grant|lease|freezes/,
  },
  {
    name: "fence",
    title: "Fencing",
    page: "docs/concepts/fault-tolerance.md",
    targets: [{ file: "src/queue/state/assignment-rules.ts", name: "acceptsFence" }],
    scenario: "ownership",
    relevant: /fence|freezes/,
  },
];

export function findExercise(name: string): Exercise | undefined {
  return EXERCISES.find((exercise) => exercise.name === name);
}
