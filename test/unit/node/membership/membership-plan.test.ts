// Table-driven tests of the next membership change for each observed state.
import { describe, expect, test } from "vitest";
import {
  type MemberView,
  type MembershipRules,
  planMembership,
  type NonMember,
} from "../../../../src/node/membership/membership-plan.js";
import { learner, LONG_MS, RULES, voter } from "./member-views.js";

const DEAD = { alive: false, aliveForMs: 0, silentForMs: LONG_MS, registered: false } as const;
const DRAINING = { draining: true } as const;
const LOST = { ...DEAD, silentForMs: 5_000, lostState: true } as const;

/** Formats the plan as "reason: +voter ~learner -removed", or "none". */
function formatPlan(
  members: readonly MemberView[],
  joiners: readonly NonMember[] = [],
  rules: MembershipRules = RULES,
): string {
  const step = planMembership({ leaderId: "n1", members, nonMembers: joiners }, rules);
  if (step === undefined) return "none";
  const words = step.changes.map((change) => {
    if (change.kind === "remove") return `-${change.id}`;
    return `${change.kind === "add-voter" ? "+" : "~"}${change.member.id}`;
  });
  return `${step.reason}: ${words.join(" ")}`;
}

describe("the next membership change", () => {
  const threeVoters = [voter("n1"), voter("n2"), voter("n3")];
  const joiner = { id: "n9", address: "n9:1", incarnation: 0 };
  const cases: readonly [
    string,
    string,
    readonly MemberView[],
    (readonly NonMember[])?,
    MembershipRules?,
  ][] = [
    ["is none if the membership is healthy", "none", threeVoters],
    ["adds a joining node as a learner immediately", "joined: ~n9", threeVoters, [joiner]],
    [
      "promotes a learner if a voter is missing",
      "voters-missing: +n3",
      [voter("n1"), voter("n2"), learner("n3")],
    ],
    [
      "promotes the learner that has been reachable longest",
      "voters-missing: +n4",
      [voter("n1"), learner("n3", { aliveForMs: 5_000 }), learner("n4")],
    ],
    [
      "promotes no learner beyond the configured number of voters",
      "none",
      [...threeVoters, learner("n4")],
    ],
    [
      "does not promote a learner that is behind",
      "none",
      [voter("n1"), voter("n2"), learner("n3", { caughtUp: false })],
    ],
    [
      "does not promote a learner that has only just become reachable",
      "none",
      [voter("n1"), voter("n2"), learner("n3", { aliveForMs: 900 })],
    ],
    [
      "does not promote a draining learner",
      "none",
      [voter("n1"), voter("n2"), learner("n3", DRAINING)],
    ],
    [
      "does not promote a learner that does not respond",
      "none",
      [voter("n1"), voter("n2"), learner("n3", { ...DEAD, silentForMs: 5_000 })],
    ],
    [
      "promotes no learner unless a majority of the voters responds",
      "none",
      [voter("n1"), voter("n2", { ...DEAD, silentForMs: 1_000 }), learner("n3")],
    ],
    [
      "replaces a dead voter with a learner in one step",
      "voter-dead: -n3 +n4",
      [voter("n1"), voter("n2"), voter("n3", DEAD), learner("n4")],
    ],
    [
      "keeps a voter that is down only as long as a restart takes",
      "none",
      [voter("n1"), voter("n2"), voter("n3", { ...DEAD, silentForMs: 10_000 }), learner("n4")],
    ],
    [
      "keeps a dead voter if there is no learner",
      "none",
      [voter("n1"), voter("n2"), voter("n3", DEAD)],
    ],
    [
      "replaces two dead voters of five one at a time, the longest dead first",
      "voter-dead: -n5 +n6",
      [
        voter("n1"),
        voter("n2"),
        voter("n3"),
        voter("n4", { ...DEAD, silentForMs: 40_000 }),
        voter("n5", DEAD),
        learner("n6"),
      ],
      [],
      { ...RULES, voters: 5 },
    ],
    [
      "is none if the quorum is lost",
      "none",
      [voter("n1"), voter("n2", DEAD), voter("n3", DEAD), learner("n4"), learner("n5")],
    ],
    [
      "demotes a drained voter and promotes a learner in one step",
      "drained: ~n2 +n4",
      [voter("n1"), voter("n2", DRAINING), voter("n3"), learner("n4")],
    ],
    [
      "demotes a drained voter that no learner can replace",
      "drained: ~n2",
      [voter("n1"), voter("n2", DRAINING), voter("n3")],
    ],
    [
      "keeps a drained voter until a newly reachable learner can replace it",
      "none",
      [voter("n1"), voter("n2", DRAINING), voter("n3"), learner("n4", { aliveForMs: 200 })],
    ],
    [
      "keeps a drained voter until it is known whether the learner responds",
      "none",
      [voter("n1"), voter("n2", DRAINING), voter("n3"), learner("n4", { ...DEAD, silentForMs: 0 })],
    ],
    [
      "nothing about who votes by a leader that has only just heard of the others",
      "none",
      [voter("n1"), voter("n2", DRAINING), voter("n3", { aliveForMs: 300 })],
    ],
    [
      "keeps a drained voter while the quorum needs its vote",
      "none",
      [voter("n1"), voter("n2", DRAINING), voter("n3", DEAD)],
    ],
    [
      "keeps a drained leader until it has transferred leadership",
      "none",
      [voter("n1", DRAINING), voter("n2"), voter("n3")],
    ],
    [
      "promotes a learner first if a drained leader has no possible successor",
      "voters-missing: +n2",
      [voter("n1", DRAINING), learner("n2")],
    ],
    [
      "removes a drained learner whose process has exited",
      "learner-gone: -n4",
      [...threeVoters, learner("n4", { ...DRAINING, ...DEAD, silentForMs: 2_000 })],
    ],
    [
      "keeps a drained learner that is unreachable but still registered",
      "none",
      [...threeVoters, learner("n4", { ...DRAINING, ...DEAD, registered: true })],
    ],
    [
      "removes a learner that has been dead for a long time",
      "learner-gone: -n4",
      [...threeVoters, learner("n4", DEAD)],
    ],
    [
      "immediately replaces a voter that lost its log with a learner",
      "state-lost: -n3 +n4",
      [voter("n1"), voter("n2"), voter("n3", LOST), learner("n4")],
    ],
    [
      "removes a voter that lost its log even if there is no learner",
      "state-lost: -n3",
      [voter("n1"), voter("n2"), voter("n3", LOST)],
    ],
    [
      "keeps a voter that lost its log if there is no quorum without it",
      "none",
      [voter("n1"), voter("n2", LOST)],
    ],
    [
      "does not free an ID under which a process still responds",
      "none",
      [voter("n1"), voter("n2"), voter("n3", { lostState: true })],
    ],
    [
      "removes a learner that lost its log",
      "state-lost: -n4",
      [...threeVoters, learner("n4", LOST)],
    ],
    [
      "records a member's new address",
      "address-changed: +n2",
      [voter("n1"), voter("n2", { announcedAddress: "elsewhere:1" }), voter("n3")],
    ],
    [
      "past the configured number a follower gives up its vote, a dead one first",
      "voters-surplus: ~n2",
      [
        ...threeVoters.slice(0, 1),
        voter("n2", { ...DEAD, silentForMs: 5_000 }),
        voter("n3"),
        voter("n4"),
      ],
    ],
    [
      "does not replace a dead voter that is surplus",
      "voters-surplus: ~n4",
      [...threeVoters, voter("n4", DEAD), learner("n5")],
    ],
  ];

  test.each(cases)("%s", (_, expected, members, joiners, rules) => {
    expect(formatPlan(members, joiners, rules)).toBe(expected);
  });
});
