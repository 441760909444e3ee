// Fuzzes peer messages from their bytes to the Raft core. Malformed input must be rejected before the core,
// which may stop only if a member violates a Raft invariant.
import { ExchangeRequest } from "../../../../src/gen/raft/v1/raft.js";
import { MalformedRaftMessage } from "../../../../src/rpc/transport/errors.js";
import {
  encodeExchange,
  decodeAndValidateExchange,
} from "../../../../src/node/transport/raft-codec.js";
import {
  emptyMembership,
  encodeMembership,
  type Entry,
  InvariantViolation,
  logIndex,
  type Message,
  nodeId,
  term,
} from "../../../../src/raft/core/index.js";
import type { Prng } from "../../../simulation/raft/prng.js";
import { A, B, C, elect, start, processAll } from "../../../support/raft-lone-server.js";
import { base64, edgeCaseNumber, corruptBytes } from "../edge-case-values.js";
import type { FuzzTarget, OpenTarget } from "../target.js";

/** These errors mean that a member has lost acknowledged state or belongs to another cluster. */
const PEER_VIOLATIONS =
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
    generate: (prng) => ({
      leads: prng.chance(0.3),
      batches: Array.from({ length: 1 + prng.below(MAX_MESSAGES) }, () => {
        const { messages } = encodeExchange(MESH, [messageOf(prng)]);
        const bytes = ExchangeRequest.encode({ ...EMPTY_REQUEST, messages }).finish();
        return base64(prng.chance(0.5) ? corruptBytes(prng, bytes) : bytes);
      }),
    }),
    attempt: ({ leads, batches }) => {
      const server = start(LOG, TERM);
      if (leads) elect(server);
      for (const batch of batches) {
        const decoded = tryDecode(Buffer.from(batch, "base64"));
        try {
          for (const message of decodeAndValidateExchange(decoded?.messages ?? [])) {
            server.core.step(message);
          }
          processAll(server);
        } catch (error) {
          if (error instanceof MalformedRaftMessage) continue;
          if (error instanceof InvariantViolation && PEER_VIOLATIONS.test(error.message)) return;
          throw error;
        }
      }
    },
  }),
};

const EMPTY_REQUEST = { meshId: MESH, introduction: undefined, clock: undefined };

/** gRPC closes the stream if it cannot decode a message. */
function tryDecode(bytes: Uint8Array): ExchangeRequest | undefined {
  try {
    return ExchangeRequest.decode(bytes);
  } catch {
    return undefined;
  }
}

/** Returns a count that the wire format can represent. */
function edgeCaseCount(prng: Prng): number {
  return Math.min(Math.trunc(Math.abs(edgeCaseNumber(prng))), Number.MAX_SAFE_INTEGER);
}

function messageOf(prng: Prng): Message {
  const usesEdgeCases = prng.chance(0.1);
  const number = (limit: number): number =>
    usesEdgeCases ? edgeCaseCount(prng) : prng.below(limit);
  const index = () => logIndex(number(9));
  const randomTerm = () => term(number(8));
  const membership = { ...emptyMembership, voters: [A, B, C].map((id) => ({ id, address: "" })) };
  const entries = (prevIndex: number, baseTerm: number): readonly Entry[] =>
    Array.from({ length: prng.below(4) }, (_, at): Entry => {
      const kind = prng.pick(["command", "noop", "membership"] as const) ?? "noop";
      const data = kind === "membership" ? encodeMembership(membership) : new Uint8Array();
      return {
        index: logIndex(prevIndex + 1 + at),
        term: term(baseTerm + prng.below(2)),
        kind,
        data,
      };
    });
  const envelope = {
    from: prng.pick([B, C, A, nodeId("stranger"), nodeId("")]) ?? B,
    to: prng.chance(0.95) ? A : C,
    term: term(usesEdgeCases ? edgeCaseCount(prng) : TERM - 1 + prng.below(5)),
  };
  const [prevLogIndex, prevLogTerm] = [index(), randomTerm()];
  const flag = (): boolean => prng.chance(0.5);
  const meta = {
    index: index(),
    term: randomTerm(),
    membership,
    sizeBytes: number(9),
    checksum: 7,
  };
  const position = { prevLogIndex, prevLogTerm };
  const options: readonly Message[] = [
    {
      ...envelope,
      ...{ kind: "vote-request", preVote: flag(), transfer: flag() },
      ...{ lastLogIndex: prevLogIndex, lastLogTerm: prevLogTerm },
    },
    { ...envelope, kind: "vote-response", preVote: flag(), granted: flag(), offersLog: flag() },
    { ...envelope, ...position, kind: "catch-up-request" },
    {
      ...envelope,
      ...position,
      kind: "catch-up-response",
      result: flag()
        ? { kind: "entries", entries: entries(prevLogIndex, prevLogTerm) }
        : { kind: "conflict", hintIndex: index(), hintTerm: randomTerm() },
    },
    {
      ...envelope,
      ...position,
      kind: "append-request",
      entries: entries(prevLogIndex, prevLogTerm),
      leaderCommit: index(),
    },
    {
      ...envelope,
      kind: "append-response",
      result: flag()
        ? { success: true, matchIndex: index() }
        : { success: false, rejectedIndex: index(), hintIndex: index(), hintTerm: randomTerm() },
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
