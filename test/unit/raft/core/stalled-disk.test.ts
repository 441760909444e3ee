// Tests a stalled disk, whose writes neither complete nor fail. A leader with such a disk commits through its
// followers, but applies nothing and so responds to no client.
import { expect, it } from "vitest";
import { logIndex, term } from "../../../../src/raft/core/index.js";
import {
  A,
  B,
  C,
  processReady,
  elect,
  type Server,
  start,
  processAll,
} from "../../../support/raft-lone-server.js";
import type { Message } from "../../../../src/raft/core/index.js";

const ELECTION_TICKS = 10;
const REQUEST_KINDS = ["append-request", "heartbeat"] as const;

type RequestKinds = readonly (typeof REQUEST_KINDS)[number][];

/** Delivers the responses of B and C, which have the highest priority, to messages of the given kinds. */
function respond(
  { core }: Server,
  messages: readonly Message[],
  kinds: RequestKinds = REQUEST_KINDS,
): void {
  for (const message of messages) {
    const envelope = { from: message.to, to: A, term: message.term };
    if (message.kind === "append-request" && kinds.includes(message.kind)) {
      const matchIndex = logIndex(message.prevLogIndex + message.entries.length);
      core.step({ kind: "append-response", ...envelope, result: { success: true, matchIndex } });
    } else if (message.kind === "heartbeat" && kinds.includes(message.kind)) {
      const { readRound } = message;
      core.step({ kind: "heartbeat-response", ...envelope, readRound, leadershipPriority: 10 });
    }
  }
}

/** Starts A as leader with one committed entry. */
function startLeader(): Server {
  const server = start([], 0, { electionTicks: ELECTION_TICKS });
  elect(server);
  server.core.tick();
  for (let round = 0; round < 3; round += 1) respond(server, processAll(server));
  expect(server.core.status()).toMatchObject({ role: "leader", commit: 1, persistedIndex: 1 });
  server.core.propose([new Uint8Array(1)]);
  return server;
}

/** Ticks without completing any of A's writes. Returns the messages that A sends. */
function advanceTicks(
  server: Server,
  ticks: number,
  kinds: RequestKinds = REQUEST_KINDS,
): Message[] {
  const sent: Message[] = [];
  for (let tick = 0; tick < ticks; tick += 1) {
    server.core.tick();
    while (server.core.hasReady()) {
      const { messages } = server.core.ready();
      sent.push(...messages);
      respond(server, messages, kinds);
    }
  }
  return sent;
}

const transfersLeadership = (sent: readonly Message[]): boolean =>
  sent.some(({ kind }) => kind === "timeout-now");

it("a leader transfers leadership if its disk stalls", () => {
  const server = startLeader();

  const sent = advanceTicks(server, 4 * ELECTION_TICKS);

  expect(server.core.status()).toMatchObject({ commit: 2, persistedIndex: 1, applied: 1 });
  expect(transfersLeadership(sent)).toBe(true);
});

it("a leader keeps leadership if its followers acknowledge nothing either", () => {
  const server = startLeader();

  const sent = advanceTicks(server, 4 * ELECTION_TICKS, ["heartbeat"]);

  expect(transfersLeadership(sent)).toBe(false);
  expect(server.core.status().role).toBe("leader");
});

it("a leader keeps leadership if its disk is slow but makes progress", () => {
  const server = startLeader();
  const sent: Message[] = [];
  for (let write = 0; write < 6; write += 1) {
    const ready = server.core.ready();
    expect(ready.write).toBeDefined();
    respond(server, ready.messages);
    sent.push(
      ...advanceTicks(server, ELECTION_TICKS),
      ...processReady(server, ready),
      ...processAll(server),
    );
    server.core.propose([new Uint8Array(1)]);
  }

  expect(transfersLeadership(sent)).toBe(false);
});

it("a follower reports priority 0 while its disk is stalled", () => {
  const server = start([1], 1);
  const reportedPriority = (): number | undefined => {
    const heartbeat = { from: B, to: A, term: term(2), commit: logIndex(0), readRound: 0 };
    server.core.step({ kind: "heartbeat", ...heartbeat });
    const { messages } = server.core.ready();
    return messages.find((each) => each.kind === "heartbeat-response")?.leadershipPriority;
  };
  server.core.step({ kind: "vote-request", ...voteRequestFields(C) });
  const { write } = server.core.ready();
  expect(reportedPriority()).toBe(10);

  for (let tick = 0; tick < 4 * ELECTION_TICKS; tick += 1) server.core.tick();

  expect(reportedPriority()).toBe(0);
  server.core.persisted(write?.sequence ?? 0);
  expect(reportedPriority()).toBe(10);
});

function voteRequestFields(from: typeof C) {
  const flags = { preVote: false, transfer: false };
  return { from, to: A, term: term(2), lastLogIndex: logIndex(0), lastLogTerm: term(0), ...flags };
}
