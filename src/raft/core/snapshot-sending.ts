// The leader's side of InstallSnapshot (chapter 5). One chunk is in flight at a time, and each response gives
// the next offset. Other work continues during the transfer.
import { progressOf } from "./leader-log.js";
import type { SnapshotResponse } from "./message.js";
import type { Progress, SnapshotTransfer } from "./progress.js";
import type { RaftState } from "./state.js";
import type { LogIndex, NodeId } from "./types.js";

/** Sends the next chunk unless one is in flight. Starts a transfer if necessary. */
export function maybeSendSnapshot(state: RaftState, id: NodeId, progress: Progress): void {
  if (progress.snapshot === undefined && !maybeStartTransfer(state, progress)) return;
  const transfer = progress.snapshot;
  if (transfer === undefined || transfer.inflightEnd !== undefined) return;
  const { meta, offset } = transfer;
  const data = state.log.snapshotChunk(meta, offset, state.config.snapshotChunkBytes);
  const end = offset + (data?.byteLength ?? 0);
  if (data === undefined || (end === offset && offset < meta.sizeBytes)) {
    // A newer snapshot replaced this one. Probe again to find out what the follower needs.
    progress.becomeProbe();
    return;
  }
  transfer.inflightEnd = end;
  transfer.inflightTicks = 0;
  state.outbox.send({
    kind: "snapshot-chunk",
    from: state.id,
    to: id,
    term: state.term,
    admittedAt: progress.admittedAt,
    meta,
    offset,
    data,
    done: end >= meta.sizeBytes,
  });
}

function maybeStartTransfer(state: RaftState, progress: Progress): boolean {
  const meta = state.log.snapshot();
  // A transfer to an unresponsive follower would only delay the replacement of an old snapshot.
  if (meta === undefined || !progress.recentActive) return false;
  progress.becomeSnapshot(meta);
  return true;
}

/** Returns the follower's match index once it has installed the snapshot. */
export function handleSnapshotResponse(
  state: RaftState,
  message: SnapshotResponse,
): { readonly progress: Progress; readonly match: LogIndex } | undefined {
  const { leadership } = state;
  const progress = progressOf(state, message);
  if (leadership === undefined || progress === undefined) return undefined;
  progress.recentActive = true;
  leadership.replicationDue = true;
  const { result } = message;
  if (result.kind === "installed") return { progress, match: result.matchIndex };
  const transfer = progress.snapshot;
  if (transfer?.meta.index !== message.index) return undefined;
  if (result.kind === "corrupt") restartAfterTimeout(transfer);
  else if (result.nextOffset === transfer.inflightEnd) resumeAt(transfer, result.nextOffset);
  else if (result.nextOffset !== transfer.offset) {
    // The follower is at an unexpected offset. It restarted, or already had part of the snapshot.
    resumeAt(transfer, Math.min(result.nextOffset, transfer.meta.sizeBytes));
  }
  return undefined;
}

function resumeAt(transfer: SnapshotTransfer, offset: number): void {
  transfer.offset = offset;
  transfer.inflightEnd = undefined;
}

/**
 * Restarts the transfer after a timeout. If the leader's own copy is corrupt, an immediate retry would resend
 * it in a tight loop.
 */
function restartAfterTimeout(transfer: SnapshotTransfer): void {
  transfer.offset = 0;
  transfer.inflightEnd = 0;
  transfer.inflightTicks = 0;
}

/** Resends a chunk that got no response within an election timeout. */
export function tickSnapshots(state: RaftState): void {
  const { leadership } = state;
  if (leadership === undefined) return;
  for (const { snapshot } of leadership.peers.values()) {
    if (snapshot?.inflightEnd === undefined) continue;
    snapshot.inflightTicks += 1;
    if (snapshot.inflightTicks < state.config.electionTicks) continue;
    snapshot.inflightEnd = undefined;
    leadership.replicationDue = true;
  }
}
