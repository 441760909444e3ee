// Builds `Ready` batches and handles finished writes.
import { finishCatchUp } from "./catch-up.js";
import { maybeCommit } from "./commit.js";
import { countOwnVote, maybeCampaign } from "./election.js";
import { invariant } from "./errors.js";
import { canStartReadRound, maybeStartReadRound } from "./read-index.js";
import { maybeReplicate } from "./replication.js";
import { abandonInstall, finishInstall } from "./snapshot-receiving.js";
import { logIndex } from "./types.js";
import type { ReceivedChunk } from "./outbox.js";
import type { Ready, SoftState, Write } from "./ready.js";
import type { RaftState } from "./state.js";
import type { HardState } from "./types.js";

/** Whether `takeReady` may return work. The batch can be empty if flow control blocks all sends. */
export function hasReady(state: RaftState): boolean {
  const { disk, outbox } = state;
  return (
    outbox.messages.length > 0 ||
    outbox.reads.length > 0 ||
    outbox.restore !== undefined ||
    outbox.membershipChanged ||
    state.leadership?.replicationDue === true ||
    needsWrite(state) ||
    (outbox.messagesAfter.length > 0 && disk.writes.length === 0) ||
    canApply(state) ||
    softStateChanged(state) ||
    canStartReadRound(state)
  );
}

/** Takes all pending work, within the configured limits. */
export function takeReady(state: RaftState): Ready {
  const { outbox, log, memberships, disk } = state;
  maybeStartReadRound(state);
  // Applying entries often triggers another proposal, whose append can carry the commit index.
  const hasEntriesToApply = canApply(state);
  maybeReplicate(state, hasEntriesToApply);
  const softState = softStateChanged(state) ? softStateOf(state) : undefined;
  if (softState !== undefined) disk.lastSoftState = softState;
  const write = takeWrite(state);
  const ready: Ready = {
    softState,
    membership: outbox.membershipChanged ? memberships.current.membership : undefined,
    messages: outbox.messages,
    write,
    committed: hasEntriesToApply ? log.takeCommitted(state.config.maxApplyingBytes) : [],
    reads: outbox.reads,
    restore: outbox.restore,
    events: outbox.events,
  };
  outbox.messages = [];
  outbox.reads = [];
  outbox.events = [];
  outbox.restore = undefined;
  outbox.membershipChanged = false;
  return ready;
}

/** Handles a finished write. `isSnapshotCorrupt` means that the snapshot it completed was rejected. */
export function handlePersisted(
  state: RaftState,
  sequence: number,
  isSnapshotCorrupt: boolean,
): void {
  const { disk, log, memberships } = state;
  const write = disk.writes.shift();
  invariant(write?.sequence === sequence, `write ${sequence} was not the next to finish`);
  disk.stalledTicks = 0;
  log.markPersisted(sequence);
  if (write.completedSnapshot !== undefined) {
    if (isSnapshotCorrupt) abandonInstall(state);
    else finishInstall(state);
  } else {
    invariant(!isSnapshotCorrupt, `write ${sequence} did not complete a snapshot`);
  }
  if (write.term === state.term && write.vote === state.id) countOwnVote(state);
  if (finishCatchUp(state)) maybeCampaign(state);
  memberships.compactTo(logIndex(log.firstIndex() - 1));
  maybeCommit(state);
}

/**
 * Entries are not applied while a snapshot is being installed, because they may already have been removed from
 * disk.
 */
function canApply({ receiving, log, config }: RaftState): boolean {
  return receiving.installing === undefined && log.hasEntriesToApply(config.maxApplyingBytes);
}

/**
 * Whether a write is needed. Messages that wait for durability need one only if an earlier write is still in
 * flight.
 */
function needsWrite(state: RaftState): boolean {
  const { disk, log, outbox } = state;
  return (
    log.hasUnwritten() ||
    outbox.chunk !== undefined ||
    disk.written.term !== state.term ||
    disk.written.vote !== state.vote ||
    (outbox.messagesAfter.length > 0 && disk.writes.length > 0)
  );
}

function takeWrite(state: RaftState): Write | undefined {
  const { disk, log, outbox } = state;
  if (!needsWrite(state)) {
    // The state that these messages depend on is already durable.
    outbox.messages.push(...outbox.messagesAfter);
    outbox.messagesAfter = [];
    return undefined;
  }
  const sequence = disk.nextSequence;
  disk.nextSequence += 1;
  // The commit index never causes a write of its own, and never exceeds what is on this disk.
  const hardState: HardState = {
    term: state.term,
    vote: state.vote,
    commit: logIndex(Math.min(log.commit, log.persisted)),
  };
  const isChanged =
    disk.written.term !== hardState.term ||
    disk.written.vote !== hardState.vote ||
    disk.written.commit !== hardState.commit;
  disk.written = hardState;
  const chunk = takeChunk(state);
  const entries = log.takeUnwritten(sequence);
  const { term, vote } = state;
  const completedSnapshot = chunk?.done === true ? chunk.meta : undefined;
  disk.writes.push({ sequence, term, vote, completedSnapshot });
  const { messagesAfter } = outbox;
  outbox.messagesAfter = [];
  return {
    sequence,
    hardState: isChanged ? hardState : undefined,
    entries,
    snapshotChunk: chunk,
    messagesAfter,
  };
}

/** The last chunk replaces the log, so it waits until all unwritten entries have been taken. */
function takeChunk(state: RaftState): ReceivedChunk | undefined {
  const { outbox, log } = state;
  const { chunk } = outbox;
  if (chunk?.done === true && log.hasUnwritten()) return undefined;
  outbox.chunk = undefined;
  return chunk;
}

function softStateOf({ role, leader, term }: RaftState): SoftState {
  return { role, leader, term };
}

function softStateChanged(state: RaftState): boolean {
  const { role, leader, term } = state.disk.lastSoftState;
  return role !== state.role || leader !== state.leader || term !== state.term;
}
