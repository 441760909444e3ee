// Tests the backoff after a failed leadership transfer. The target must not be chosen repeatedly, because each
// attempt leaves the cluster without a leader.
import { expect, it } from "vitest";
import { logIndex, term } from "../../../../src/raft/core/index.js";
import {
  A,
  B,
  C,
  elect,
  type Server,
  start,
  processAll,
} from "../../../support/raft-lone-server.js";

const ELECTION_TICKS = 10;

/** Returns the priority that the server reports to leader B in the given term. */
function reportedPriority(server: Server, leaderTerm: number): number | undefined {
  server.core.step({
    kind: "heartbeat",
    from: B,
    to: A,
    term: term(leaderTerm),
    commit: logIndex(0),
    readRound: 0,
  });
  const priorities = processAll(server).flatMap((message) =>
    message.kind === "heartbeat-response" ? [message.leadershipPriority] : [],
  );
  return priorities.at(-1);
}

/** Leader B transfers leadership in the given term, and the server receives no votes. */
function failTransfer(server: Server, inTerm: number): void {
  server.core.step({ kind: "timeout-now", from: B, to: A, term: term(inTerm) });
  processAll(server);
  expect(server.core.status()).toMatchObject({ role: "candidate", term: inTerm + 1 });
}

/** Returns the number of ticks until the follower reports a priority above 0. */
function ticksUntilEligible(server: Server, leaderTerm: number): number {
  let ticks = 0;
  while (reportedPriority(server, leaderTerm) === 0) {
    server.core.tick();
    ticks += 1;
  }
  return ticks;
}

it("declines leadership after a failed transfer, twice as long each time", () => {
  const server = start([1], 1);
  expect(reportedPriority(server, 1)).toBe(10);
  failTransfer(server, 1);
  expect(reportedPriority(server, 3)).toBe(0);
  expect(ticksUntilEligible(server, 3)).toBe(64 * ELECTION_TICKS);
  failTransfer(server, 3);
  expect(ticksUntilEligible(server, 5)).toBe(128 * ELECTION_TICKS);
});

it("restores its priority once it is elected", () => {
  const server = start([1], 1);
  failTransfer(server, 1);
  expect(reportedPriority(server, 3)).toBe(0);
  server.core.campaign();
  processAll(server);
  for (const preVote of [true, false]) {
    const vote = { from: B, to: A, term: term(4), preVote, granted: true, offersLog: false };
    server.core.step({ kind: "vote-response", ...vote });
    processAll(server);
  }
  expect(server.core.status()).toMatchObject({ role: "leader", term: 4 });
  expect(reportedPriority(server, 5)).toBe(10);
});

it("keeps its priority after losing an election that it started itself", () => {
  const server = start([1], 1);
  server.core.campaign();
  processAll(server);
  expect(reportedPriority(server, 2)).toBe(10);
});

it("is not a transfer target while it lacks committed entries", () => {
  const server = start([], 0, { leadershipPriority: 5, electionTicks: ELECTION_TICKS });
  elect(server);
  const inTerm = { to: A, term: term(1) };
  const acknowledge = (from: typeof B, index: number) => {
    const result = { success: true, matchIndex: logIndex(index) } as const;
    server.core.step({ kind: "append-response", from, ...inTerm, result });
    processAll(server);
  };
  // given that C has a higher priority but is behind
  acknowledge(B, 1);
  acknowledge(C, 1);
  server.core.propose([new Uint8Array(1)]);
  processAll(server);
  acknowledge(B, 2);
  const advanceElectionTimeout = () => {
    for (let tick = 0; tick < ELECTION_TICKS; tick += 1) {
      for (const [from, leadershipPriority] of [[B, 5] as const, [C, 10] as const]) {
        const response = { readRound: 0, leadershipPriority };
        server.core.step({ kind: "heartbeat-response", from, ...inTerm, ...response });
      }
      server.core.tick();
      processAll(server);
    }
  };
  advanceElectionTimeout();
  expect(server.core.status()).toMatchObject({ role: "leader", commit: 2 });
  expect(server.core.canPropose()).toBe(true);
  // and leadership is transferred only once C catches up
  acknowledge(C, 2);
  advanceElectionTimeout();
  expect(server.core.canPropose()).toBe(false);
});
