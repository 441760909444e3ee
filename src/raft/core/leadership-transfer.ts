// Leadership transfer (§3.10). The leader brings the target up to date, then sends it TimeoutNow. Proposals are
// rejected during the transfer, which lasts at most one election timeout.
import { isJoint } from "./membership.js";
import { effectivePriority } from "./effective-priority.js";
import type { Progress } from "./progress.js";
import type { Rejected, TransferRejection, TransferResult } from "./results.js";
import type { Leadership, RaftState } from "./state.js";
import type { NodeId } from "./types.js";

/** Starts a transfer. The default target is the most up-to-date voter. */
export function transferLeadership(
  state: RaftState,
  requested: NodeId | undefined,
): TransferResult {
  const { leadership } = state;
  const reject = (reason: TransferRejection): Rejected<TransferRejection> => ({
    kind: "refused",
    reason,
    leader: state.leader,
  });
  if (leadership === undefined) return reject("not-leader");
  if (leadership.transfer !== undefined) return reject("already-transferring");
  if (requested === state.id) return reject("already-leader");
  const to = requested ?? mostUpToDateVoter(state, leadership);
  if (to === undefined) return reject("no-other-voter");
  if (!isFutureVoter(state, to)) return reject("not-a-voter");
  leadership.transfer = { to, elapsed: 0, timeoutNowSent: false };
  leadership.replicationDue = true;
  state.outbox.events.push({ kind: "transfer", term: state.term, to });
  maybeSendTimeoutNow(state);
  return { kind: "started", to };
}

/** Sends TimeoutNow once the target has the whole log. */
export function maybeSendTimeoutNow(state: RaftState): void {
  const { leadership, log } = state;
  const transfer = leadership?.transfer;
  if (leadership === undefined || transfer === undefined || transfer.timeoutNowSent) return;
  const { to } = transfer;
  if (leadership.peers.get(to)?.match !== log.lastIndex) return;
  transfer.timeoutNowSent = true;
  state.outbox.send({ kind: "timeout-now", from: state.id, to, term: state.term });
}

/** Aborts the transfer after an election timeout, or if its target was removed. */
export function tickTransfer(state: RaftState): void {
  const { leadership } = state;
  const transfer = leadership?.transfer;
  if (leadership === undefined || transfer === undefined) return;
  transfer.elapsed += 1;
  if (transfer.elapsed >= state.config.electionTicks || !isFutureVoter(state, transfer.to)) {
    leadership.transfer = undefined;
  }
}

/**
 * Transfers leadership to a higher-priority voter that has all committed entries. The caller has just heard
 * from a quorum.
 */
export function maybeTransferToHigherPriority(state: RaftState): void {
  const { leadership, log, memberships } = state;
  if (leadership === undefined || leadership.transfer !== undefined) return;
  const { index, membership } = memberships.current;
  if (isJoint(membership) || index > log.commit || log.commit < leadership.termStart) return;
  let best: { readonly id: NodeId; readonly progress: Progress } | undefined;
  for (const [id, progress] of leadership.peers) {
    const isReady =
      progress.recentActive &&
      progress.state === "replicate" &&
      progress.match >= log.commit &&
      isFutureVoter(state, id);
    const priorityToBeat = best?.progress.leadershipPriority ?? effectivePriority(state);
    if (isReady && progress.leadershipPriority > priorityToBeat) best = { id, progress };
  }
  if (best !== undefined) transferLeadership(state, best.id);
}

function mostUpToDateVoter(state: RaftState, leadership: Leadership): NodeId | undefined {
  let best: { readonly id: NodeId; readonly progress: Progress } | undefined;
  for (const [id, progress] of leadership.peers) {
    if (!isFutureVoter(state, id)) continue;
    if (best === undefined || isBetterTarget(progress, best.progress)) best = { id, progress };
  }
  return best?.id;
}

function isBetterTarget(a: Progress, b: Progress): boolean {
  return a.recentActive === b.recentActive ? a.match > b.match : a.recentActive;
}

/** Whether `id` is a voter and remains one after any joint configuration ends. */
function isFutureVoter(state: RaftState, id: NodeId): boolean {
  return state.memberships.current.quorum.incoming.includes(id);
}
