// Tests that an acknowledgement covers only the entries known to match, and only in its own term.
import { expect, it } from "vitest";
import { logIndex, term } from "../../../../src/raft/core/index.js";
import { A, B, C, elect, start, processAll } from "../../../support/raft-lone-server.js";
import type { Message, NodeId } from "../../../../src/raft/core/index.js";

const acknowledge = (from: NodeId, inTerm: number, index: number): Message => ({
  kind: "append-response",
  from,
  to: A,
  term: term(inTerm),
  result: { success: true, matchIndex: logIndex(index) },
});

it("a re-elected leader ignores an acknowledgement from an earlier term", () => {
  // given a leader of term 1 with entries up to 10
  const server = start([], 0);
  elect(server);
  server.core.propose(Array.from({ length: 9 }, () => new Uint8Array(1)));
  processAll(server);
  expect(server.core.status()).toMatchObject({ role: "leader", term: 1, lastIndex: 10, commit: 0 });
  // and a leader of term 2 that truncates everything after 5
  server.core.step({
    kind: "append-request",
    from: C,
    to: A,
    term: term(2),
    prevLogIndex: logIndex(5),
    prevLogTerm: term(1),
    entries: [{ index: logIndex(6), term: term(2), kind: "noop", data: new Uint8Array(0) }],
    leaderCommit: logIndex(0),
  });
  processAll(server);
  // when the first leader is re-elected in term 3, and B's term 1 acknowledgement of 10 arrives
  elect(server);
  server.core.propose(Array.from({ length: 3 }, () => new Uint8Array(1)));
  processAll(server);
  expect(server.core.status()).toMatchObject({ role: "leader", term: 3, lastIndex: 10 });
  server.core.step(acknowledge(B, 1, 10));
  processAll(server);
  // then B's match index stays 0, and nothing is committed
  const { commit, peers } = server.core.status();
  expect(commit).toBe(0);
  expect(peers.find(({ id }) => id === B)).toMatchObject({ match: 0 });
  // and the entries commit once B acknowledges them in this term
  server.core.step(acknowledge(B, 3, 10));
  expect(server.core.status().commit).toBe(10);
});

it("a follower acknowledges the last matching entry, not the end of its log", () => {
  // given a log that ends with entries from another leader
  const server = start([1, 1, 1, 2, 2], 3);
  // when an append ends before them, with an entry that the follower already has
  server.core.step({
    kind: "append-request",
    from: B,
    to: A,
    term: term(3),
    prevLogIndex: logIndex(2),
    prevLogTerm: term(1),
    entries: [{ index: logIndex(3), term: term(1), kind: "command", data: new Uint8Array(1) }],
    leaderCommit: logIndex(0),
  });
  // then it acknowledges only up to that entry
  expect(processAll(server)).toMatchObject([
    { kind: "append-response", result: { success: true, matchIndex: 3 } },
  ]);
});

it("a follower acknowledges the same index again in a new term", () => {
  const server = start([1, 1, 1], 1);
  const probe = (from: NodeId, inTerm: number): Message => ({
    kind: "append-request",
    from,
    to: A,
    term: term(inTerm),
    prevLogIndex: logIndex(3),
    prevLogTerm: term(1),
    entries: [],
    leaderCommit: logIndex(inTerm),
  });
  server.core.step(probe(B, 1));
  processAll(server);
  // when the next leader sends a probe that also advances the commit index
  server.core.step(probe(C, 2));
  // then the follower responds immediately
  expect(processAll(server)).toMatchObject([
    { kind: "append-response", to: C, term: 2, result: { success: true, matchIndex: 3 } },
  ]);
});
