// Defines the explored scopes. Each is exhaustive within its limits.
import { member, type Scope, scopeOf, type ScopeOptions } from "./scope.js";

/** Without pre-vote, a timeout starts an election immediately, so more elections fit in a scope. */
const NO_PRE_VOTE = { preVote: false, checkQuorum: false } as const;

/** n1 is the leader of term 1, and every server knows that its first entry is committed. */
const N1_ELECTED = [
  "n1 campaigns",
  "n2 hears n1",
  "n1 hears n2",
  "n2 hears n1",
  "n3 hears n1",
  "n1 hears n2",
  "n1 hears n3",
] as const;

/** n1 and n2 have each been leader and have entries that no other server has. n3 has none. */
const DIVERGED = [
  "n1 campaigns",
  "n2 hears n1",
  "n1 hears n2",
  "n1 commands",
  "n2 campaigns",
  "n3 hears n2",
  "n2 hears n3",
] as const;

const OPTIONS: readonly ScopeOptions[] = [
  {
    name: "least",
    description: "an election, a command and a crash",
    voters: 3,
    core: NO_PRE_VOTE,
    allowed: { campaigns: 1, commands: 1, crashes: 1 },
  },
  {
    name: "small",
    description: "two elections",
    voters: 3,
    core: NO_PRE_VOTE,
    allowed: { campaigns: 2 },
  },
  {
    name: "entries",
    description: "two terms and three entries: each leader's first entry, and a command",
    voters: 3,
    core: NO_PRE_VOTE,
    allowed: { campaigns: 2, commands: 1 },
  },
  {
    name: "crash",
    description: "two terms, and a server that restarts from its disk",
    voters: 3,
    core: NO_PRE_VOTE,
    allowed: { campaigns: 2, crashes: 1 },
  },
  {
    name: "heartbeats",
    description: "a leader's heartbeats carry its commit index and detect lost messages",
    voters: 3,
    core: NO_PRE_VOTE,
    allowed: { campaigns: 1, commands: 1, heartbeats: 1 },
  },
  {
    name: "disks",
    description: "other events, including a crash, occur while writes are in flight",
    voters: 3,
    core: NO_PRE_VOTE,
    slowDisks: true,
    allowed: { campaigns: 1, commands: 1, crashes: 1 },
  },
  {
    name: "membership",
    description: "n4 replaces n3",
    voters: 3,
    nonMembers: 1,
    core: NO_PRE_VOTE,
    opening: N1_ELECTED,
    changes: [
      [
        { kind: "add-voter", member: member(4) },
        { kind: "remove", id: member(3).id },
      ],
    ],
    allowed: { membershipChanges: 1 },
  },
  {
    name: "removal",
    description: "n3 is removed, and another server campaigns meanwhile",
    voters: 3,
    core: NO_PRE_VOTE,
    opening: ["n1 campaigns", "n2 hears n1", "n1 hears n2", "n2 hears n1", "n1 hears n2"],
    changes: [[{ kind: "remove", id: member(3).id }]],
    allowed: { campaigns: 1, membershipChanges: 1 },
  },
  {
    name: "catch-up",
    description:
      "logs diverge, and a candidate with a stale log catches up from the voters that reject it",
    voters: 3,
    core: NO_PRE_VOTE,
    opening: DIVERGED,
    allowed: { campaigns: 1, crashes: 1 },
  },
  {
    name: "trials",
    description: "pre-vote, check-quorum and leader stickiness, as in production",
    voters: 3,
    allowed: { campaigns: 2, silences: 1 },
  },
  {
    name: "snapshot",
    description: "a leader compacts its log before every server has it",
    voters: 3,
    core: NO_PRE_VOTE,
    opening: ["n1 campaigns", "n2 hears n1", "n1 hears n2", "n2 hears n1", "n1 hears n2"],
    allowed: { commands: 1, snapshots: 1, crashes: 1 },
  },
];

export const SCOPES: readonly Scope[] = OPTIONS.map(scopeOf);
