// Converts Raft messages and snapshots between their wire and core forms. raft-log-codec.ts converts log
// entries.
import type {
  ClockReading,
  ExchangeRequest,
  Introduction,
  RaftMessage,
  Membership as WireMembership,
  SnapshotMeta as WireSnapshotMeta,
  SnapshotResponse,
} from "../../gen/raft/v1/raft.js";
import {
  validateMessage,
  logIndex,
  type Message,
  nodeId,
  term,
  memberOf,
  type Member,
  type Membership,
  type SnapshotMeta,
} from "../../raft/index.js";
import { MalformedRaftMessage } from "../../rpc/transport/errors.js";
import {
  decodeAppendRequest,
  decodeAppendResult,
  decodeCatchUpResponse,
  encodeAppendResult,
  encodeCatchUpResult,
  encodeEntry,
} from "./raft-log-codec.js";

/**
 * Encodes one write on the stream to a peer.
 * @param introduction this node's address, sent with the first write of a stream
 */
export function encodeExchange(
  meshId: string,
  messages: readonly Message[],
  introduction?: Introduction,
  clock?: ClockReading,
): ExchangeRequest {
  return { meshId, messages: messages.map(encodeMessage), introduction, clock };
}

/** @throws MalformedRaftMessage */
export function decodeExchange(messages: readonly RaftMessage[]): readonly Message[] {
  return messages.map(decodeMessage);
}

/**
 * Decodes and validates a peer's messages.
 * @throws MalformedRaftMessage
 */
export function decodeAndValidateExchange(messages: readonly RaftMessage[]): readonly Message[] {
  const received = decodeExchange(messages);
  for (const message of received) {
    const problem = validateMessage(message);
    if (problem !== undefined) {
      throw new MalformedRaftMessage(`a ${message.kind} of ${message.from} has ${problem}`);
    }
  }
  return received;
}

function encodeMessage(message: Message): RaftMessage {
  const { from, to, term: termNumber, admittedAt = 0 } = message;
  return { from, to, term: termNumber, admittedAt, kind: encodeKind(message) };
}

type WireKind = NonNullable<RaftMessage["kind"]>;

/** A message that already has the wire fields is its own value, because serialization ignores the others. */
function encodeKind(message: Message): WireKind {
  switch (message.kind) {
    case "vote-request":
      return { $case: "voteRequest", value: message };
    case "vote-response":
      return { $case: "voteResponse", value: message };
    case "catch-up-request":
      return { $case: "catchUpRequest", value: message };
    case "catch-up-response": {
      const { prevLogIndex, prevLogTerm } = message;
      const result = encodeCatchUpResult(message.result);
      return { $case: "catchUpResponse", value: { prevLogIndex, prevLogTerm, result } };
    }
    case "append-request":
      return {
        $case: "appendRequest",
        value: {
          prevLogIndex: message.prevLogIndex,
          prevLogTerm: message.prevLogTerm,
          entries: message.entries.map(encodeEntry),
          leaderCommit: message.leaderCommit,
        },
      };
    case "append-response":
      return { $case: "appendResponse", value: { result: encodeAppendResult(message.result) } };
    case "heartbeat":
      return { $case: "heartbeat", value: message };
    case "heartbeat-response":
      return { $case: "heartbeatResponse", value: message };
    case "snapshot-chunk": {
      const { offset, data, done } = message;
      const meta = { ...message.meta, membership: encodeMembership(message.meta.membership) };
      return { $case: "snapshotChunk", value: { meta, offset, data: Buffer.from(data), done } };
    }
    case "snapshot-response":
      return {
        $case: "snapshotResponse",
        value: { index: message.index, result: encodeSnapshotResult(message.result) },
      };
    case "timeout-now":
      return { $case: "timeoutNow", value: {} };
    case "read-index-request":
      return { $case: "readIndexRequest", value: message };
    case "read-index-response":
      return { $case: "readIndexResponse", value: message };
  }
}

/** @throws MalformedRaftMessage */
export function decodeMessage(message: RaftMessage): Message {
  const envelope = {
    from: nodeId(message.from),
    to: nodeId(message.to),
    term: term(message.term),
    admittedAt: message.admittedAt === 0 ? undefined : logIndex(message.admittedAt),
  };
  const { kind } = message;
  switch (kind?.$case) {
    case "voteRequest": {
      const { preVote, transfer } = kind.value;
      return {
        ...envelope,
        kind: "vote-request",
        preVote,
        transfer,
        lastLogIndex: logIndex(kind.value.lastLogIndex),
        lastLogTerm: term(kind.value.lastLogTerm),
      };
    }
    case "voteResponse":
      return { ...envelope, kind: "vote-response", ...kind.value };
    case "catchUpRequest":
      return {
        ...envelope,
        kind: "catch-up-request",
        prevLogIndex: logIndex(kind.value.prevLogIndex),
        prevLogTerm: term(kind.value.prevLogTerm),
      };
    case "catchUpResponse":
      return { ...envelope, kind: "catch-up-response", ...decodeCatchUpResponse(kind.value) };
    case "appendRequest":
      return { ...envelope, kind: "append-request", ...decodeAppendRequest(kind.value) };
    case "appendResponse":
      return { ...envelope, kind: "append-response", result: decodeAppendResult(kind.value) };
    case "heartbeat":
      return {
        ...envelope,
        kind: "heartbeat",
        commit: logIndex(kind.value.commit),
        readRound: kind.value.readRound,
      };
    case "heartbeatResponse":
      return { ...envelope, kind: "heartbeat-response", ...kind.value };
    case "snapshotChunk": {
      const meta = decodeSnapshotMeta(kind.value.meta);
      return { ...envelope, kind: "snapshot-chunk", ...kind.value, meta };
    }
    case "snapshotResponse":
      return {
        ...envelope,
        kind: "snapshot-response",
        index: logIndex(kind.value.index),
        result: decodeSnapshotResult(kind.value),
      };
    case "timeoutNow":
      return { ...envelope, kind: "timeout-now" };
    case "readIndexRequest":
      return { ...envelope, kind: "read-index-request", requestId: kind.value.requestId };
    case "readIndexResponse": {
      const { requestId, readIndex } = kind.value;
      return {
        ...envelope,
        kind: "read-index-response",
        requestId,
        readIndex: readIndex === undefined ? undefined : logIndex(readIndex),
      };
    }
    case undefined:
      throw new MalformedRaftMessage(`a message of ${message.from} has no known kind`);
  }
}

// Converts snapshots and configurations between their wire and core forms.

type SnapshotResult = Extract<Message, { kind: "snapshot-response" }>["result"];

/** Encodes a follower's response to a snapshot chunk. */
function encodeSnapshotResult(result: SnapshotResult): SnapshotResponse["result"] {
  switch (result.kind) {
    case "progress":
      return { $case: "nextOffset", value: result.nextOffset };
    case "installed":
      return { $case: "installedMatchIndex", value: result.matchIndex };
    case "corrupt":
      return { $case: "corrupt", value: true };
  }
}

/** @throws MalformedRaftMessage */
function decodeSnapshotResult({ result }: SnapshotResponse): SnapshotResult {
  switch (result?.$case) {
    case "nextOffset":
      return { kind: "progress", nextOffset: result.value };
    case "installedMatchIndex":
      return { kind: "installed", matchIndex: logIndex(result.value) };
    case "corrupt":
      return { kind: "corrupt" };
    case undefined:
      throw new MalformedRaftMessage("a snapshot response has no result");
  }
}

/** @throws MalformedRaftMessage */
function decodeSnapshotMeta(meta: WireSnapshotMeta | undefined): SnapshotMeta {
  if (meta?.membership === undefined) {
    throw new MalformedRaftMessage("a snapshot chunk has no description");
  }
  const membership = decodeMembership(meta.membership);
  return { ...meta, index: logIndex(meta.index), term: term(meta.term), membership };
}

function encodeMembership(membership: Membership): WireMembership {
  return {
    voters: encodeMembers(membership.voters),
    outgoing: encodeMembers(membership.outgoing),
    learners: encodeMembers(membership.learners),
    learnersNext: encodeMembers(membership.learnersNext),
  };
}

function encodeMembers(members: readonly Member[]): WireMembership["voters"] {
  return members.map(({ id, address, incarnation = 0 }) => ({ id, address, incarnation }));
}

function decodeMembership(membership: WireMembership): Membership {
  return {
    voters: decodeMembers(membership.voters),
    outgoing: decodeMembers(membership.outgoing),
    learners: decodeMembers(membership.learners),
    learnersNext: decodeMembers(membership.learnersNext),
  };
}

function decodeMembers(members: WireMembership["voters"]): readonly Member[] {
  return members.map(({ id, address, incarnation }) => memberOf(nodeId(id), address, incarnation));
}
