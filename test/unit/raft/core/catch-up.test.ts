// Tests catch-up, in which a candidate that is behind fetches the missing entries from a voter.
import { describe, expect, it } from "vitest";
import { encodeMembership, logIndex, term } from "../../../../src/raft/core/index.js";
import {
  A,
  B,
  C,
  processReady,
  entry,
  type Server,
  start,
  processAll,
} from "../../../support/raft-lone-server.js";
import { membershipOf } from "../../../support/raft-scenario-cluster.js";
import type { CatchUpResponse, Entry, Message } from "../../../../src/raft/core/index.js";

const TERM = 3;

/** Makes A campaign, and makes B deny the vote and offer its log. Returns the messages that A then sends. */
function denyVote(server: Server): readonly Message[] {
  server.core.campaign();
  processAll(server);
  server.core.step({
    kind: "vote-response",
    from: B,
    to: A,
    term: term(TERM),
    preVote: true,
    granted: false,
    offersLog: true,
  });
  return processAll(server);
}

function catchUpResponse(
  prevLogIndex: number,
  prevLogTerm: number,
  result: readonly Entry[] | CatchUpResponse["result"],
): CatchUpResponse {
  return {
    kind: "catch-up-response",
    from: B,
    to: A,
    term: term(TERM),
    prevLogIndex: logIndex(prevLogIndex),
    prevLogTerm: term(prevLogTerm),
    result: "kind" in result ? result : { kind: "entries", entries: result },
  };
}

const conflict = (hintIndex: number, hintTerm: number) =>
  ({ kind: "conflict", hintIndex: logIndex(hintIndex), hintTerm: term(hintTerm) }) as const;

const heartbeat: Message = {
  kind: "heartbeat",
  from: C,
  to: A,
  term: term(TERM),
  commit: logIndex(0),
  readRound: 0,
};

describe("a candidate that was denied a vote because its log is behind", () => {
  it("requests the entries after its own from the voter", () => {
    const server = start([1, 1], TERM);
    expect(denyVote(server)).toMatchObject([
      { kind: "catch-up-request", to: B, term: TERM, prevLogIndex: 2, prevLogTerm: 1 },
    ]);
  });

  it("sends no request if catch-up is disabled", () => {
    expect(denyVote(start([1, 1], TERM, { catchUp: false }))).toEqual([]);
  });

  it("neither acknowledges nor commits what it adopts", () => {
    const server = start([1], TERM);
    denyVote(server);
    server.core.step(catchUpResponse(1, 1, [entry(2, 1), entry(3, 2)]));
    const messages = processAll(server);
    expect(server.disk.all().map((each) => each.term)).toEqual([1, 1, 2]);
    expect(server.core.status()).toMatchObject({ commit: 0, lastIndex: 3, term: TERM });
    expect(new Set(messages.map(({ kind }) => kind))).toEqual(new Set(["vote-request"]));
  });

  it("requests votes with the adopted entries once they are persisted", () => {
    const server = start([1], TERM);
    denyVote(server);
    server.core.step(catchUpResponse(1, 1, [entry(2, 1)]));
    const ready = server.core.ready();
    expect([...ready.messages, ...(ready.write?.messagesAfter ?? [])]).toEqual([]);
    processReady(server, ready);
    expect(processAll(server)).toMatchObject([
      { kind: "vote-request", to: B, preVote: true, lastLogIndex: 2, lastLogTerm: 1 },
      { kind: "vote-request", to: C },
    ]);
  });

  it("does not mistake an earlier write for that of the adopted entries", () => {
    // given an in-flight write of a new term
    const server = start([1], TERM);
    const candidacy = { preVote: false, lastLogIndex: logIndex(0), lastLogTerm: term(0) };
    const inNewTerm = { from: B, to: A, term: term(TERM + 1) };
    server.core.step({ kind: "vote-request", ...inNewTerm, ...candidacy, transfer: false });
    const earlier = server.core.ready();
    // when it adopts entries
    server.core.campaign();
    server.core.step({
      kind: "vote-response",
      ...inNewTerm,
      preVote: true,
      granted: false,
      offersLog: true,
    });
    server.core.step({ ...catchUpResponse(1, 1, [entry(2, 1)]), ...inNewTerm });
    const later = server.core.ready();
    processReady(server, earlier);
    // then it waits for the later write before it campaigns
    expect(server.core.status()).toMatchObject({ role: "follower", lastIndex: 2 });
    processReady(server, later);
    expect(server.core.status()).toMatchObject({ role: "pre-candidate", persistedIndex: 2 });
  });

  it("adopts nothing until the fetched log is more up to date than its own", () => {
    const server = start([1, 2, 2], TERM);
    denyVote(server);
    server.core.step(catchUpResponse(3, 2, conflict(3, 1)));
    expect(processAll(server)).toMatchObject([{ kind: "catch-up-request", prevLogIndex: 1 }]);
    server.core.step(catchUpResponse(1, 1, [entry(2, 1), entry(3, 1), entry(4, 1)]));
    expect(processAll(server)).toMatchObject([{ kind: "catch-up-request", prevLogIndex: 4 }]);
    expect(server.disk.all().map((each) => each.term)).toEqual([1, 2, 2]);
    server.core.step(catchUpResponse(4, 1, [entry(5, 3)]));
    processAll(server);
    expect(server.disk.all().map((each) => each.term)).toEqual([1, 1, 1, 1, 3]);
  });

  it("truncates its log only in a term in which it has acknowledged no entries", () => {
    // given a leader of this term that knows that entries 1 and 2 are on this disk
    const server = start([1, 2], TERM);
    server.core.step({
      kind: "append-request",
      from: C,
      to: A,
      term: term(TERM),
      prevLogIndex: logIndex(2),
      prevLogTerm: term(2),
      entries: [],
      leaderCommit: logIndex(0),
    });
    expect(processAll(server)).toMatchObject([
      { kind: "append-response", result: { matchIndex: 2 } },
    ]);
    // when a voter's entry replaces entry 2
    denyVote(server);
    server.core.step(catchUpResponse(2, 2, conflict(2, 1)));
    server.core.step(catchUpResponse(1, 1, [entry(2, 3)]));
    processAll(server);
    // then that leader can no longer advance its commit index to 2
    server.core.step({ ...heartbeat, commit: logIndex(2) });
    expect(server.core.status()).toMatchObject({ term: TERM + 1, commit: 0 });
  });

  it("uses the configurations in adopted entries, and drops the truncated ones", () => {
    const config = (index: number, entryTerm: number, ids: (typeof A)[]): Entry => ({
      ...entry(index, entryTerm),
      kind: "membership",
      data: encodeMembership(membershipOf(ids)),
    });
    const server = start([1], TERM);
    denyVote(server);
    server.core.step(catchUpResponse(1, 1, [config(2, 1, [A, B])]));
    processAll(server);
    expect(server.core.status().membership).toEqual(membershipOf([A, B]));
    denyVote(server);
    server.core.step(catchUpResponse(2, 1, conflict(2, 0)));
    server.core.step(catchUpResponse(0, 0, [entry(1, 1), entry(2, 2), config(3, 2, [A, B, C])]));
    processAll(server);
    expect(server.core.status()).toMatchObject({
      membership: membershipOf([A, B, C]),
      membershipIndex: 3,
    });
  });

  it.each<[string, Message[]]>([
    ["follows an entry that the candidate does not have", [catchUpResponse(2, 2, [entry(3, 3)])]],
    ["follows a different index from the one requested", [catchUpResponse(1, 1, [entry(2, 3)])]],
    ["has a different term at the requested index", [catchUpResponse(2, 0, [entry(3, 3)])]],
    ["comes from another server", [{ ...catchUpResponse(2, 1, [entry(3, 3)]), from: C }]],
    ["arrives after a leader's heartbeat", [heartbeat, catchUpResponse(2, 1, [entry(3, 3)])]],
    ["has no entries", [catchUpResponse(2, 1, [])]],
    [
      "is from an earlier term",
      [{ ...catchUpResponse(2, 1, [entry(3, 2)]), term: term(TERM - 1) }],
    ],
    ["has a conflict hint that does not move backward", [catchUpResponse(2, 1, conflict(2, 1))]],
  ])("ignores a response that %s", (_, messages) => {
    const server = start([1, 1], TERM);
    denyVote(server);
    for (const message of messages) server.core.step(message);
    processAll(server);
    expect(server.core.status()).toMatchObject({ lastIndex: 2, term: TERM });
  });

  it("throws if the response is not a valid log for that term", () => {
    const server = start([1, 1], TERM);
    denyVote(server);
    expect(() => server.core.step(catchUpResponse(2, 1, [entry(3, TERM + 1)]))).toThrow(
      "out of order",
    );
  });

  it("abandons a catch-up that would buffer more than maxCatchUpBytes", () => {
    const server = start([1, 2], TERM, { maxCatchUpBytes: 60 });
    denyVote(server);
    server.core.step(catchUpResponse(2, 2, conflict(2, 1)));
    processAll(server);
    server.core.step(catchUpResponse(1, 1, [entry(2, 1)]));
    expect(processAll(server)).toMatchObject([{ kind: "catch-up-request", prevLogIndex: 2 }]);
    server.core.step(catchUpResponse(2, 1, [entry(3, 1)]));
    expect(processAll(server)).toEqual([]);
  });

  it("does not campaign after catch-up if a leader has appeared", () => {
    const server = start([1], TERM);
    denyVote(server);
    server.core.step(catchUpResponse(1, 1, [entry(2, 1)]));
    const ready = server.core.ready();
    server.core.step(heartbeat);
    processReady(server, ready);
    expect(server.core.status()).toMatchObject({ role: "follower", leader: C, lastIndex: 2 });
  });

  it("does not campaign after catch-up if it has voted in the meantime", () => {
    const server = start([1], TERM);
    denyVote(server);
    server.core.step(catchUpResponse(1, 1, [entry(2, 1)]));
    const ready = server.core.ready();
    server.core.step({
      kind: "vote-request",
      from: C,
      to: A,
      term: term(TERM + 1),
      preVote: false,
      lastLogIndex: logIndex(9),
      lastLogTerm: term(TERM),
      transfer: false,
    });
    const messages = [...processReady(server, ready), ...processAll(server)];
    expect(messages).toMatchObject([{ kind: "vote-response", to: C, granted: true }]);
  });
});
