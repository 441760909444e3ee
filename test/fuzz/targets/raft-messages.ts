// Fuzzes peer messages from their bytes to the Raft core. Malformed input must be rejected before the core,
// which may stop only if a member violates a Raft invariant.
import { ExchangeRequest } from "../../../src/gen/raft/v1/raft.js";
import { MalformedRaftMessage } from "../../../src/rpc/transport/errors.js";
import { encodeExchange, receivedExchange } from "../../../src/node/transport/raft-codec.js";
import {
  emptyMembership,
  encodeMembership,
  type Entry,
  InvariantViolation,
  logIndex,
  type Message,
  nodeId,
  term,
} from "../../../src/raft/core/index.js";
import type { Prng } from "../../simulation/prng.js";
import { A, B, C, elect, start, work } from "../../support/raft-lone-server.js";
import { base64, oddNumber, spoiledBytes } from "../odd-values.js";
import type { FuzzTarget, OpenTarget } from "../target.js";

/** These errors mean that a member has lost acknowledged state or belongs to another cluster. */
const BROKEN_PROMISES =
  /two leaders in term|conflicts with the committed entry|acknowledged entries are lost|past the leader's log/;

const LOG = [1, 1, 2, 4, 4];
const TERM = 5;
const MESH = "mesh";
const MAX_MESSAGES = 6;

interface Input {
  readonly leads: boolean;
  readonly batches: readonly string[];
}

export const raftMessages: FuzzTarget = {
  name: "raft",
  about: "Raft messages from a peer, from bytes into the core",
  open: (): OpenTarget<Input> => ({
    make: (prng) => ({
      leads: prng.chance(0.3),
      batches: Array.from({ length: 1 + prng.below(MAX_MESSAGES) }, () => {
        const { messages } = encodeExchange(MESH, [messageOf(prng)]);
        const bytes = ExchangeRequest.encode({ ...NOTHING, messages }).finish();
        return base64(prng.chance(0.5) ? spoiledBytes(prng, bytes) : bytes);
      }),
    }),
    attempt: ({ leads, batches }) => {
      const server = start(LOG, TERM);
      if (leads) elect(server);
      for (const batch of batches) {
        const decoded = read(Buffer.from(batch, "base64"));
        try {
          for (const message of receivedExchange(decoded?.messages ?? [])) {
            server.core.step(message);
          }
          work(server);
        } catch (error) {
          if (error instanceof MalformedRaftMessage) continue;
          if (error instanceof InvariantViolation && BROKEN_PROMISES.test(error.message)) return;
          throw error;
        }
      }
    },
  }),
};

const NOTHING = { meshId: MESH, introduction: undefined, clock: undefined };

/** gRPC closes the stream if it cannot decode a message. */
function read(bytes: Uint8Array): ExchangeRequest | undefined {
  try {
    return ExchangeRequest.decode(bytes);
  } catch {
    return undefined;
  }
}

/** Returns a count that the wire format can represent. */
function oddCount(prng: Prng): number {
  return Math.min(Math.trunc(Math.abs(oddNumber(prng))), Number.MAX_SAFE_INTEGER);
}

function messageOf(prng: Prng): Message {
  const odd = prng.chance(0.1);
  const number = (bound: number): number => (odd ? oddCount(prng) : prng.below(bound));
  const index = () => logIndex(number(9));
  const aTerm = () => term(number(8));
  const membership = { ...emptyMembership, voters: [A, B, C].map((id) => ({ id, address: "" })) };
  const entries = (after: number, since: number): readonly Entry[] =>
    Array.from({ length: prng.below(4) }, (_, at): Entry => {
      const kind = prng.pick(["command", "noop", "membership"] as const) ?? "noop";
      const data = kind === "membership" ? encodeMembership(membership) : new Uint8Array();
      return { index: logIndex(after + 1 + at), term: term(since + prng.below(2)), kind, data };
    });
  const envelope = {
    from: prng.pick([B, C, A, nodeId("stranger"), nodeId("")]) ?? B,
    to: prng.chance(0.95) ? A : C,
    term: term(odd ? oddCount(prng) : TERM - 1 + prng.below(5)),
  };
  const [prevLogIndex, prevLogTerm] = [index(), aTerm()];
  const flag = (): boolean => prng.chance(0.5);
  const meta = { index: index(), term: aTerm(), membership, sizeBytes: number(9), checksum: 7 };
  const place = { prevLogIndex, prevLogTerm };
  const options: readonly Message[] = [
    {
      ...envelope,
      ...{ kind: "vote-request", preVote: flag(), transfer: flag() },
      ...{ lastLogIndex: prevLogIndex, lastLogTerm: prevLogTerm },
    },
    { ...envelope, kind: "vote-response", preVote: flag(), granted: flag(), offersLog: flag() },
    { ...envelope, ...place, kind: "catch-up-request" },
    {
      ...envelope,
      ...place,
      kind: "catch-up-response",
      result: flag()
        ? { kind: "entries", entries: entries(prevLogIndex, prevLogTerm) }
        : { kind: "conflict", hintIndex: index(), hintTerm: aTerm() },
    },
    {
      ...envelope,
      ...place,
      kind: "append-request",
      entries: entries(prevLogIndex, prevLogTerm),
      leaderCommit: index(),
    },
    {
      ...envelope,
      kind: "append-response",
      result: flag()
        ? { success: true, matchIndex: index() }
        : { success: false, rejectedIndex: index(), hintIndex: index(), hintTerm: aTerm() },
    },
    { ...envelope, kind: "heartbeat", commit: index(), readRound: number(3) },
    { ...envelope, kind: "heartbeat-response", readRound: number(3), leadershipPriority: 10 },
    {
      ...envelope,
      ...{ kind: "snapshot-chunk", meta, offset: number(9), done: flag() },
      data: new Uint8Array(prng.below(9)),
    },
    {
      ...envelope,
      kind: "snapshot-response",
      index: index(),
      result: flag()
        ? { kind: "progress", nextOffset: number(9) }
        : { kind: "installed", matchIndex: index() },
    },
    { ...envelope, kind: "timeout-now" },
    { ...envelope, kind: "read-index-request", requestId: number(9) },
    { ...envelope, kind: "read-index-response", requestId: number(9), readIndex: index() },
  ];
  return prng.pick(options) ?? { ...envelope, kind: "timeout-now" };
}
