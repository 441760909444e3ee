// The course: its stages and their exercises, in order. Starter files are generated from the sources named here.
import type { Level } from "./projects/raft/cluster.js";

/** A function, class or interface that the learner implements. */
export interface Target {
  /** Relative to the repository root. */
  readonly file: string;
  readonly name: string;
}

export interface Exercise {
  /** A rule replaces a piece of the product's source. A project is a whole program behind an interface. */
  readonly kind: "rule" | "project";
  readonly name: string;
  readonly title: string;
  /** The name of the learner's file. Several exercises can share one. */
  readonly fileName: string;
  readonly targets: readonly Target[];
  /** The module, relative to `lab`, that exports the check's `runs(code, name)`. Their seeds are fixed. */
  readonly scenario: string;
  /** Selects the messages that help to explain a failure. Default: all. */
  readonly relevant?: RegExp;
  readonly isOptional?: boolean;
}

export interface Stage {
  readonly title: string;
  /** The lesson, relative to the repository root. */
  readonly page: string;
  readonly exercises: readonly Exercise[];
}

export interface Solution {
  readonly exercise: Exercise;
  /** The absolute path of the learner's file. */
  readonly file: string;
}

function project(name: string, title: string, ...classes: string[]): Exercise {
  const fileName = `${name}.ts`;
  const targets = classes.map((target) => ({ file: `lab/interfaces/${fileName}`, name: target }));
  return { kind: "project", name, title, fileName, targets, scenario: `projects/${fileName}` };
}

function raftProject(name: Level, title: string): Exercise {
  return { ...project("raft", title, "RaftNode"), name, scenario: "projects/raft/plans.ts" };
}

function coreRule(
  name: string,
  title: string,
  relevant: RegExp,
  ...functions: [file: string, name: string][]
): Exercise {
  const targets = functions.map(([file, target]) => ({
    file: `src/raft/core/${file}`,
    name: target,
  }));
  return {
    kind: "rule",
    name,
    title,
    fileName: `${name}.ts`,
    targets,
    scenario: "rules/core-runs.ts",
    relevant,
  };
}

function ownershipRule(name: string, title: string, relevant: RegExp, target: Target): Exercise {
  return {
    kind: "rule",
    name,
    title,
    fileName: `${name}.ts`,
    targets: [target],
    scenario: "rules/ownership.ts",
    relevant,
  };
}

const VOTES = /vote-re/;
const APPENDS = /append-re|commits/;
const READS = /read[ -]index|heartbeat-response t\d+ round=[1-9]|commits/;

export const RAFT_NODE = raftProject("replication", "A Raft node: the log");

export const STAGES: readonly Stage[] = [
  {
    title: "Service discovery",
    page: "lab/stages/1-service-discovery.md",
    exercises: [project("registry", "Heartbeats and expiry", "Member", "Registry")],
  },
  {
    title: "Health checks",
    page: "lab/stages/2-health-checks.md",
    exercises: [project("detector", "A failure detector", "Detector")],
  },
  {
    title: "Load balancing",
    page: "lab/stages/3-load-balancing.md",
    exercises: [project("balancer", "A balancing policy", "Balancer")],
  },
  {
    title: "Fault tolerance",
    page: "lab/stages/4-fault-tolerance.md",
    exercises: [
      ownershipRule("lease", "Lease expiry", /keepalive|grant|lease/, {
        file: "src/worker/agent/lease.ts",
        name: "WorkerLease",
      }),
      ownershipRule("fence", "Fencing", /^(result|release|assigns|takes) /, {
        file: "src/queue/state/assignment-rules.ts",
        name: "acceptsFence",
      }),
      {
        ...project("takeover", "Lease takeover", "Coordinator", "Store"),
        relevant: /^(?!timer)/,
      },
    ],
  },
  {
    title: "Consensus",
    page: "lab/stages/5-consensus.md",
    exercises: [
      coreRule("vote", "Granting a vote", VOTES, ["election.ts", "shouldGrantVote"]),
      coreRule("count", "Counting votes", VOTES, ["quorum/majority.ts", "majorityVote"]),
      coreRule("pre-vote", "Pre-vote", VOTES, ["election.ts", "shouldGrantPreVote"]),
      raftProject("election", "A Raft node: elections"),
    ],
  },
  {
    title: "Replication",
    page: "lab/stages/6-replication.md",
    exercises: [
      coreRule("append", "The log consistency check", APPENDS, [
        "append-entries.ts",
        "checkConsistency",
      ]),
      coreRule(
        "commit",
        "The commit rule",
        APPENDS,
        ["quorum/majority.ts", "majorityIndex"],
        ["commit.ts", "nextCommitIndex"],
      ),
      coreRule(
        "read",
        "Linearizable reads",
        READS,
        ["read-index.ts", "isCommitCurrent"],
        ["read-index.ts", "isRoundConfirmed"],
      ),
      RAFT_NODE,
      { ...raftProject("snapshot", "Snapshots (optional)"), isOptional: true },
    ],
  },
];

export const EXERCISES = STAGES.flatMap(({ exercises }) => exercises);

export function findExercise(name: string): Exercise | undefined {
  return EXERCISES.find((exercise) => exercise.name === name);
}

export function lessonOf(exercise: Exercise): string {
  return STAGES.find(({ exercises }) => exercises.includes(exercise))?.page ?? "lab/README.md";
}

/** The exercises that use the same file, in order. The check of each includes those before it. */
export function sharingFileWith(exercise: Exercise): Exercise[] {
  return EXERCISES.filter(({ fileName }) => fileName === exercise.fileName);
}
