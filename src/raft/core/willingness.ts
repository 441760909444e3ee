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
const FIRST_DECLINE_TIMEOUTS = 64;
const MAX_DOUBLINGS = 4;
/** A disk counts as stalled after this many election timeouts without a finished write. */
const STANDING_TIMEOUTS = 2;

/**
 * The effective priority. Followers report it in heartbeat responses, and the leader compares it with its own.
 */
export function willingness(state: RaftState): number {
  const isDeclining = state.takeover.declinesForTicks > 0 || isDiskStanding(state);
  return isDeclining ? 0 : state.leadershipPriority;
}

function isDiskStanding({ disk, config, slackTicks }: RaftState): boolean {
  return disk.standingTicks >= STANDING_TIMEOUTS * config.electionTicks + slackTicks;
}

/** Starts the backoff if the failed campaign was part of a leadership transfer. */
export function noteCampaignFailed({ campaign, takeover, config }: RaftState): void {
  if (campaign?.isTakeover !== true) return;
  const timeouts = FIRST_DECLINE_TIMEOUTS * 2 ** Math.min(takeover.failures, MAX_DOUBLINGS);
  takeover.declinesForTicks = timeouts * config.electionTicks;
  takeover.failures += 1;
}

/** Clears the backoff, because winning shows that this server can reach a majority. */
export function noteElected({ takeover }: RaftState): void {
  takeover.failures = 0;
  takeover.declinesForTicks = 0;
}

export function tickWillingness({ takeover, disk }: RaftState): void {
  if (takeover.declinesForTicks > 0) takeover.declinesForTicks -= 1;
  if (disk.writes.length > 0) disk.standingTicks += 1;
}
