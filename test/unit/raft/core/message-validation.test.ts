// Tests the stateless validation of Raft messages.
import { describe, expect, test } from "vitest";
import {
  emptyMembership,
  encodeMembership,
  type Entry,
  validateMessage,
  logIndex,
  type Message,
  nodeId,
  term,
} from "../../../../src/raft/core/index.js";

const envelope = { from: nodeId("n1"), to: nodeId("n2"), term: term(5) };
const EMPTY_BYTES = new Uint8Array();
const voters = [{ id: nodeId("n1"), address: "a:1" }];
const membership = { ...emptyMembership, voters };

const entry = (overrides: Partial<Entry> = {}): Entry => {
  return { index: logIndex(8), term: term(4), kind: "command", data: EMPTY_BYTES, ...overrides };
};

const VALID = {
  vote: {
    ...envelope,
    kind: "vote-request",
    preVote: true,
    transfer: false,
    lastLogIndex: logIndex(7),
    lastLogTerm: term(4),
  },
  append: {
    ...envelope,
    kind: "append-request",
    prevLogIndex: logIndex(7),
    prevLogTerm: term(4),
    leaderCommit: logIndex(9),
    entries: [
      entry(),
      entry({
        index: logIndex(9),
        term: term(5),
        kind: "membership",
        data: encodeMembership(membership),
      }),
    ],
  },
  rejection: {
    ...envelope,
    kind: "append-response",
    result: {
      success: false,
      rejectedIndex: logIndex(7),
      hintIndex: logIndex(0),
      hintTerm: term(0),
    },
  },
  heartbeatResponse: {
    ...envelope,
    kind: "heartbeat-response",
    readRound: 0,
    leadershipPriority: 10,
  },
  chunk: {
    ...envelope,
    kind: "snapshot-chunk",
    meta: { index: logIndex(7), term: term(4), membership, sizeBytes: 4, checksum: 7 },
    offset: 0,
    data: new Uint8Array(4),
    done: true,
  },
} as const satisfies Readonly<Record<string, Message>>;

const withEntry = (overrides: Partial<Entry>): Message => ({
  ...VALID.append,
  entries: [entry(overrides)],
});
const withMeta = (overrides: object): Message => ({
  ...VALID.chunk,
  meta: { ...VALID.chunk.meta, ...overrides },
});
const textBytes = (text: string): Uint8Array => new TextEncoder().encode(text);

describe("a message", () => {
  test.each(Object.entries(VALID))(
    "that a correct server can send is valid: %s",
    (_name, message) => {
      expect(validateMessage(message)).toBeUndefined();
    },
  );

  test.each<[string, Message]>([
    ["a term that is out of range", { ...VALID.vote, term: term(2 ** 52) }],
    ["a last entry from a later term", { ...VALID.vote, lastLogTerm: term(6) }],
    ["a nonzero term at index 0", { ...VALID.vote, lastLogIndex: logIndex(0) }],
    ["an index that is out of range", { ...VALID.append, prevLogIndex: logIndex(2 ** 48) }],
    ["an entry whose term is lower than the previous entry's", withEntry({ term: term(3) })],
    ["an entry from a future term", withEntry({ term: term(6) })],
    ["an entry with term 0", { ...withEntry({ term: term(0) }), ...{ prevLogTerm: term(0) } }],
    ["a noop with data", withEntry({ kind: "noop", data: new Uint8Array(1) })],
    [
      "a configuration that is not valid JSON",
      withEntry({ kind: "membership", data: textBytes("{") }),
    ],
    [
      "an empty configuration",
      withEntry({ kind: "membership", data: encodeMembership(emptyMembership) }),
    ],
    [
      "a configuration with a duplicate voter",
      withEntry({
        kind: "membership",
        data: encodeMembership({ ...membership, voters: [...voters, ...voters] }),
      }),
    ],
    [
      "a hint with an index but no term",
      { ...VALID.rejection, result: { ...VALID.rejection.result, hintIndex: logIndex(1) } },
    ],
    ["a priority that is out of range", { ...VALID.heartbeatResponse, leadershipPriority: 11 }],
    ["a chunk that exceeds the snapshot's size", withMeta({ sizeBytes: 3 })],
    ["a last chunk that ends before the snapshot does", withMeta({ sizeBytes: 5 })],
    ["a snapshot at index 0", withMeta({ index: logIndex(0) })],
    ["a snapshot with an empty configuration", withMeta({ membership: emptyMembership })],
  ])("with %s is invalid", (_label, message) => {
    expect(validateMessage(message)).toEqual(expect.any(String));
  });
});
