// Tests the stateless validation of Raft messages.
import { describe, expect, test } from "vitest";
import {
  emptyMembership,
  encodeMembership,
  type Entry,
  flawOf,
  logIndex,
  type Message,
  nodeId,
  term,
} from "../../../src/raft/core/index.js";

const envelope = { from: nodeId("n1"), to: nodeId("n2"), term: term(5) };
const NOTHING = new Uint8Array();
const voters = [{ id: nodeId("n1"), address: "a:1" }];
const membership = { ...emptyMembership, voters };

const entry = (more: Partial<Entry> = {}): Entry => {
  return { index: logIndex(8), term: term(4), kind: "command", data: NOTHING, ...more };
};

const SOUND = {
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
  willing: { ...envelope, kind: "heartbeat-response", readRound: 0, leadershipPriority: 10 },
  chunk: {
    ...envelope,
    kind: "snapshot-chunk",
    meta: { index: logIndex(7), term: term(4), membership, sizeBytes: 4, checksum: 7 },
    offset: 0,
    data: new Uint8Array(4),
    done: true,
  },
} as const satisfies Readonly<Record<string, Message>>;

const withEntry = (more: Partial<Entry>): Message => ({
  ...SOUND.append,
  entries: [entry(more)],
});
const withMeta = (more: object): Message => ({
  ...SOUND.chunk,
  meta: { ...SOUND.chunk.meta, ...more },
});
const textBytes = (text: string): Uint8Array => new TextEncoder().encode(text);

describe("a message", () => {
  test.each(Object.entries(SOUND))(
    "that a correct server can send is valid: %s",
    (_name, message) => {
      expect(flawOf(message)).toBeUndefined();
    },
  );

  test.each<[string, Message]>([
    ["a term that is out of range", { ...SOUND.vote, term: term(2 ** 52) }],
    ["a last entry from a later term", { ...SOUND.vote, lastLogTerm: term(6) }],
    ["a nonzero term at index 0", { ...SOUND.vote, lastLogIndex: logIndex(0) }],
    ["an index that is out of range", { ...SOUND.append, prevLogIndex: logIndex(2 ** 48) }],
    ["an entry whose term is lower than the previous entry's", withEntry({ term: term(3) })],
    ["an entry from a future term", withEntry({ term: term(6) })],
    ["an entry with term 0", { ...withEntry({ term: term(0) }), ...{ prevLogTerm: term(0) } }],
    ["a noop with data", withEntry({ kind: "noop", data: new Uint8Array(1) })],
    ["a configuration that is not valid JSON", withEntry({ kind: "membership", data: textBytes("{") })],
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
      { ...SOUND.rejection, result: { ...SOUND.rejection.result, hintIndex: logIndex(1) } },
    ],
    ["a priority that is out of range", { ...SOUND.willing, leadershipPriority: 11 }],
    ["a chunk that exceeds the snapshot's size", withMeta({ sizeBytes: 3 })],
    ["a last chunk that ends before the snapshot does", withMeta({ sizeBytes: 5 })],
    ["a snapshot at index 0", withMeta({ index: logIndex(0) })],
    ["a snapshot with an empty configuration", withMeta({ membership: emptyMembership })],
  ])("with %s is invalid", (_what, message) => {
    expect(flawOf(message)).toEqual(expect.any(String));
  });
});
