// Appends entries to the leader's log, and keeps the tracked peers in line with the latest configuration.
import { invariant } from "./errors.js";
import { memberIds } from "./membership.js";
import { Progress } from "./progress.js";
import { logIndex } from "./types.js";
import type { Message } from "./message.js";
import type { Leadership, RaftState } from "./state.js";
import type { Entry, EntryKind, LogIndex } from "./types.js";

/** Appends entries in the current term. They are sent and written with the next `Ready`. */
export function appendAsLeader(
  state: RaftState,
  kind: EntryKind,
  data: readonly Uint8Array[],
): readonly Entry[] {
  const { leadership, log } = state;
  invariant(leadership !== undefined, "only a leader can append its own entries");
  const firstIndex = log.lastIndex + 1;
  const entries = data.map((bytes, position) => ({
    index: logIndex(firstIndex + position),
    term: state.term,
    kind,
    data: bytes,
  }));
  log.append(entries);
  leadership.replicationDue = true;
  if (kind === "membership" && state.memberships.append(entries)) {
    state.outbox.membershipChanged = true;
    syncPeersWithMembership(state, leadership);
  }
  return entries;
}

/** Initializes a new leader's progress for every other member. */
export function trackMembers(state: RaftState, leadership: Leadership): void {
  for (const id of memberIds(state.memberships.current.membership)) {
    if (id !== state.id) leadership.peers.set(id, newProgress(state, undefined));
  }
}

/** Starts tracking added members, and records the removal index of removed ones. */
function syncPeersWithMembership(state: RaftState, leadership: Leadership): void {
  const { index, membership } = state.memberships.current;
  const ids = memberIds(membership);
  for (const id of ids) {
    if (id === state.id) continue;
    const existing = leadership.peers.get(id);
    // A member that was removed and added again may have lost its log, so its progress is reset.
    const isNew = existing === undefined || existing.removalIndex !== undefined;
    if (!isNew) continue;
    const progress = newProgress(state, index);
    progress.isNewlyAdded = true;
    leadership.peers.set(id, progress);
  }
  for (const [id, progress] of leadership.peers) {
    if (!ids.has(id)) progress.removalIndex ??= index;
  }
}

/** Returns the progress of a response's sender. Undefined if the response predates the sender's removal. */
export function progressOf(
  { leadership }: RaftState,
  { from, admittedAt }: Pick<Message, "from" | "admittedAt">,
): Progress | undefined {
  const progress = leadership?.peers.get(from);
  return progress?.admittedAt === admittedAt ? progress : undefined;
}

/** Progress for a peer whose log is unknown. Probing starts at the end of the leader's log. */
function newProgress(state: RaftState, admittedAt: LogIndex | undefined): Progress {
  const { maxInflightMessages, maxInflightBytes } = state.config;
  const next: LogIndex = logIndex(state.log.lastIndex + 1);
  return new Progress(next, admittedAt, maxInflightMessages, maxInflightBytes);
}
