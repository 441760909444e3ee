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
    ["a term that is past all counting", { ...SOUND.vote, term: term(2 ** 52) }],
    ["a last entry of a later term", { ...SOUND.vote, lastLogTerm: term(6) }],
    ["a place before the log with a term", { ...SOUND.vote, lastLogIndex: logIndex(0) }],
    ["entries past all counting", { ...SOUND.append, prevLogIndex: logIndex(2 ** 48) }],
    ["an entry of a term before the last", withEntry({ term: term(3) })],
    ["an entry of a term to come", withEntry({ term: term(6) })],
    ["an entry of no term", { ...withEntry({ term: term(0) }), ...{ prevLogTerm: term(0) } }],
    ["a noop with data", withEntry({ kind: "noop", data: new Uint8Array(1) })],
    ["a configuration that is no JSON", withEntry({ kind: "membership", data: textBytes("{") })],
    [
      "a configuration of nobody",
      withEntry({ kind: "membership", data: encodeMembership(emptyMembership) }),
    ],
    [
      "a configuration that has a voter twice",
      withEntry({
        kind: "membership",
        data: encodeMembership({ ...membership, voters: [...voters, ...voters] }),
      }),
    ],
    [
      "a hint past all counting",
      { ...SOUND.rejection, result: { ...SOUND.rejection.result, hintIndex: logIndex(1) } },
    ],
    ["a priority that there is not", { ...SOUND.willing, leadershipPriority: 11 }],
    ["more bytes than the snapshot", withMeta({ sizeBytes: 3 })],
    ["an end before the end", withMeta({ sizeBytes: 5 })],
    ["a snapshot of nothing", withMeta({ index: logIndex(0) })],
    ["a snapshot of nobody", withMeta({ membership: emptyMembership })],
  ])("with %s is invalid", (_what, message) => {
    expect(flawOf(message)).toEqual(expect.any(String));
  });
});
