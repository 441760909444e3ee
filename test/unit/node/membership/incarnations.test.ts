// Tests which Raft messages are accepted from a node that a newer incarnation has replaced.
import { expect, test } from "vitest";
import { Incarnations } from "../../../../src/node/membership/incarnations.js";
import {
  emptyMembership,
  logIndex,
  type Message,
  nodeId,
  term,
} from "../../../../src/raft/index.js";

const envelope = { from: nodeId("n2"), to: nodeId("n1"), term: term(3) };
const heartbeat = { readRound: 0, leadershipPriority: 0 };
const response: Message = { ...envelope, ...heartbeat, kind: "heartbeat-response" };
const candidacy = { lastLogIndex: logIndex(9), lastLogTerm: term(2), transfer: false };
const voteRequest: Message = { ...envelope, ...candidacy, kind: "vote-request", preVote: true };
const leaderMessage: Message = { ...envelope, kind: "timeout-now" };

function incarnationsWith(incarnation: number | undefined): Incarnations {
  const incarnations = new Incarnations();
  const voters = [{ id: nodeId("n2"), address: "n2:1", incarnation }];
  incarnations.update({ ...emptyMembership, voters });
  return incarnations;
}

test.each([
  ["from the incarnation in the membership", 7, 7],
  ["from an incarnation that this node does not know yet", 7, 9],
  ["from an initial member", undefined, 0],
])("all messages are accepted if they are %s", (_, known, incarnation) => {
  const messages = [response, voteRequest, leaderMessage];
  expect(incarnationsWith(known).filterMessages({ nodeId: "n2", incarnation }, messages)).toBe(
    messages,
  );
});

test("a replaced incarnation's responses and vote requests are ignored", () => {
  const sender = { nodeId: "n2", incarnation: 0 };
  expect(
    incarnationsWith(7).filterMessages(sender, [response, voteRequest, leaderMessage]),
  ).toEqual([leaderMessage]);
  expect(incarnationsWith(7).isReplaced(sender)).toBe(true);
});
