// The follower's side of InstallSnapshot (chapter 5). It accepts chunks in order and reports the next offset.
// The snapshot replaces the log once it is durable and verified.
import { invariant } from "./errors.js";
import { recordLeaderContact } from "./leader-contact.js";
import type { SnapshotChunk, SnapshotResponse } from "./message.js";
import type { RaftState, Sender } from "./state.js";
import type { SnapshotMeta } from "./types.js";

export function handleSnapshotChunk(state: RaftState, message: SnapshotChunk): void {
  recordLeaderContact(state, message.from);
  const { meta, offset, data, done } = message;
  const { log, outbox, receiving } = state;
  if (receiving.installing !== undefined) return;
  if (log.commit >= meta.index || log.matches(meta.index, meta.term)) {
    // The log already has everything that the snapshot covers, and those entries are committed.
    log.commitTo(meta.index);
    receiving.partial = undefined;
    respond(state, message, meta, { kind: "installed", matchIndex: log.commit });
    return;
  }
  const expectedOffset = isSameSnapshot(receiving.partial?.meta, meta)
    ? (receiving.partial?.nextOffset ?? 0)
    : 0;
  if (offset !== expectedOffset) {
    respond(state, message, meta, { kind: "progress", nextOffset: expectedOffset });
    return;
  }
  // The previous chunk has not been passed to the driver yet. The leader will resend this one.
  if (outbox.chunk !== undefined && offset > 0) return;
  outbox.chunk = { meta, offset, data, done };
  const nextOffset = offset + data.byteLength;
  if (done) {
    receiving.partial = undefined;
    const { from, admittedAt } = message;
    receiving.installing = { meta, sender: { from, admittedAt } };
  } else {
    receiving.partial = { meta, nextOffset };
    respond(state, message, meta, { kind: "progress", nextOffset });
  }
}

/** Resets the log to the durable snapshot and instructs the driver to restore the state machine from it. */
export function finishInstall(state: RaftState): void {
  const { installing } = state.receiving;
  invariant(installing !== undefined, "an install finished, but no snapshot was being installed");
  const { meta, sender } = installing;
  state.receiving.installing = undefined;
  state.log.restore(meta);
  state.memberships.restore(meta);
  state.outbox.membershipChanged = true;
  state.outbox.restore = meta;
  const { index } = meta;
  state.outbox.events.push({ kind: "snapshot", term: state.term, index, received: true });
  respond(state, sender, meta, { kind: "installed", matchIndex: meta.index });
}

/** Handles a checksum mismatch. The log is unchanged, and the leader restarts the transfer. */
export function abandonInstall(state: RaftState): void {
  const { installing } = state.receiving;
  invariant(installing !== undefined, "an install failed, but no snapshot was being installed");
  state.receiving.installing = undefined;
  respond(state, installing.sender, installing.meta, { kind: "corrupt" });
}

function respond(
  state: RaftState,
  { from: to, admittedAt }: Sender,
  meta: SnapshotMeta,
  result: SnapshotResponse["result"],
): void {
  state.outbox.sendAfterWrite({
    kind: "snapshot-response",
    from: state.id,
    to,
    term: state.term,
    admittedAt,
    index: meta.index,
    result,
  });
}

function isSameSnapshot(a: SnapshotMeta | undefined, b: SnapshotMeta): boolean {
  return (
    a?.index === b.index &&
    a.term === b.term &&
    a.sizeBytes === b.sizeBytes &&
    a.checksum === b.checksum
  );
}
