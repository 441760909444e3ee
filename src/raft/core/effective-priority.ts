// Computes a server's effective leadership priority, which drops to 0 in two cases:
//
// - A leadership transfer to it recently failed. It may reach the leader but not a majority, and each new
//   attempt would depose the leader again.
// - Its disk has stalled. As leader it could commit using the followers' disks, but could not apply entries or
//   respond.
import type { RaftState } from "./state.js";

/**
 * Initial backoff after a failed transfer, in election timeouts. It doubles with each failure, and outlasts
 * failed transfers to six other servers.
 */
const INITIAL_BACKOFF_TIMEOUTS = 64;
const MAX_DOUBLINGS = 4;
/** A disk counts as stalled after this many election timeouts without a finished write. */
const DISK_STALL_TIMEOUTS = 2;

/**
 * The effective priority. Followers report it in heartbeat responses, and the leader compares it with its own.
 */
export function effectivePriority(state: RaftState): number {
  const shouldAvoidLeading = state.transferBackoff.remainingTicks > 0 || isDiskStalled(state);
  return shouldAvoidLeading ? 0 : state.leadershipPriority;
}

function isDiskStalled({ disk, config, slackTicks }: RaftState): boolean {
  return disk.stalledTicks >= DISK_STALL_TIMEOUTS * config.electionTicks + slackTicks;
}

/** Starts the backoff if the failed campaign was part of a leadership transfer. */
export function recordFailedCampaign({ campaign, transferBackoff, config }: RaftState): void {
  if (campaign?.isTransfer !== true) return;
  const timeouts =
    INITIAL_BACKOFF_TIMEOUTS * 2 ** Math.min(transferBackoff.failures, MAX_DOUBLINGS);
  transferBackoff.remainingTicks = timeouts * config.electionTicks;
  transferBackoff.failures += 1;
}

/** Clears the backoff, because winning shows that this server can reach a majority. */
export function resetTransferBackoff({ transferBackoff }: RaftState): void {
  transferBackoff.failures = 0;
  transferBackoff.remainingTicks = 0;
}

export function tickEffectivePriority({ transferBackoff, disk }: RaftState): void {
  if (transferBackoff.remainingTicks > 0) transferBackoff.remainingTicks -= 1;
  if (disk.writes.length > 0) disk.stalledTicks += 1;
}
