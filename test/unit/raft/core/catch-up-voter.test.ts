// Tests when a voter offers its log to a candidate that is behind, and what it sends.
import { describe, expect, it } from "vitest";
import { logIndex, term } from "../../../../src/raft/core/index.js";
import { A, B, C, start, processAll } from "../../../support/raft-lone-server.js";
import { membershipOf } from "../../../support/raft-scenario-cluster.js";
import type { Message } from "../../../../src/raft/core/index.js";

const TERM = 3;

const heartbeat: Message = {
  kind: "heartbeat",
  from: C,
  to: A,
  term: term(TERM),
  commit: logIndex(0),
  readRound: 0,
};

describe("a voter", () => {
  const request: Message = {
    kind: "catch-up-request",
    from: B,
    to: A,
    term: term(TERM),
    prevLogIndex: logIndex(1),
    prevLogTerm: term(1),
  };
  const preVote: Message = {
    kind: "vote-request",
    from: B,
    to: A,
    term: term(TERM + 1),
    preVote: true,
    lastLogIndex: logIndex(1),
    lastLogTerm: term(1),
    transfer: false,
  };

  it("offers its log to a candidate that is behind, and sends the missing entries", () => {
    const server = start([1, 2], TERM);
    server.core.step(preVote);
    server.core.step(request);
    expect(processAll(server)).toMatchObject([
      { kind: "vote-response", granted: false, offersLog: true },
      { kind: "catch-up-response", to: B, result: { entries: [{ index: 2, term: 2 }] } },
    ]);
  });

  it("offers nothing to a candidate whose log is up to date", () => {
    const server = start([1], TERM);
    server.core.step({ ...preVote, term: term(TERM) });
    expect(processAll(server)).toMatchObject([{ granted: false, offersLog: false }]);
  });

  it("neither advertises nor sends its log while it knows a leader", () => {
    const server = start([1, 2], TERM);
    server.core.step(heartbeat);
    processAll(server);
    server.core.step(preVote);
    server.core.step(request);
    server.core.step({ ...request, term: term(TERM + 1) });
    expect(processAll(server)).toMatchObject([{ kind: "vote-response", offersLog: false }]);
    expect(server.core.status()).toMatchObject({ term: TERM, leader: C });
  });

  it("neither advertises nor sends its log while it installs a snapshot", () => {
    const server = start([1, 2], TERM, { preVote: false, checkQuorum: false });
    const data = new Uint8Array(4);
    const membership = membershipOf([A, B, C]);
    server.core.step({
      kind: "snapshot-chunk",
      from: C,
      to: A,
      term: term(TERM),
      meta: { index: logIndex(9), term: term(3), membership, sizeBytes: 4, checksum: 0 },
      offset: 0,
      data,
      done: true,
    });
    server.core.ready();
    server.core.step({ ...request, term: term(TERM + 1) });
    server.core.step({ ...preVote, term: term(TERM + 2) });
    expect(server.core.ready().messages).toMatchObject([{ offersLog: false }]);
  });

  it("returns a hint of where the candidate's log may match", () => {
    const server = start([1, 1, 3], TERM);
    server.core.step({ ...request, prevLogIndex: logIndex(7), prevLogTerm: term(2) });
    server.core.step({ ...request, prevLogIndex: logIndex(1), prevLogTerm: term(0) });
    expect(processAll(server)).toMatchObject([
      { result: { kind: "conflict", hintIndex: 2, hintTerm: 1 } },
      { result: { kind: "conflict", hintIndex: 0, hintTerm: 0 } },
    ]);
  });
});
