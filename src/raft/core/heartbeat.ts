// Heartbeats and their responses (§3.4). They prevent elections, carry the commit index and read rounds, and
// detect lost appends.
import { invariant, LogWentBack } from "./errors.js";
import { recordLeaderContact } from "./leader-contact.js";
import { progressOf } from "./leader-log.js";
import { sendLossProbe } from "./replication.js";
import { logIndex } from "./types.js";
import { effectivePriority } from "./effective-priority.js";
import type { Heartbeat, HeartbeatResponse } from "./message.js";
import type { RaftState } from "./state.js";

/** Sends a heartbeat to every follower and learner. */
export function broadcastHeartbeat(state: RaftState): void {
  const { leadership, log } = state;
  invariant(leadership !== undefined, "only a leader sends heartbeats");
  leadership.heartbeatElapsed = 0;
  for (const [id, progress] of leadership.peers) {
    progress.awaitsHeartbeatResponse = true;
    state.outbox.send({
      kind: "heartbeat",
      from: state.id,
      to: id,
      term: state.term,
      admittedAt: progress.admittedAt,
      commit: logIndex(Math.min(progress.match, log.commit)),
      readRound: leadership.reads.lastRound,
    });
  }
}

export function handleHeartbeat(state: RaftState, message: Heartbeat): void {
  recordLeaderContact(state, message.from);
  const { lastIndex } = state.log;
  if (message.commit > lastIndex) throw new LogWentBack(message.commit, lastIndex);
  state.log.commitTo(message.commit);
  state.outbox.send({
    kind: "heartbeat-response",
    from: state.id,
    to: message.from,
    term: state.term,
    admittedAt: message.admittedAt,
    readRound: message.readRound,
    leadershipPriority: effectivePriority(state),
  });
}

/** Updates the follower's progress. The caller confirms pending reads afterwards. */
export function handleHeartbeatResponse(state: RaftState, message: HeartbeatResponse): void {
  const { leadership, log } = state;
  const progress = progressOf(state, message);
  if (leadership === undefined || progress === undefined) return;
  progress.recentActive = true;
  progress.awaitsHeartbeatResponse = false;
  progress.leadershipPriority = message.leadershipPriority;
  progress.ackedRound = Math.max(progress.ackedRound, message.readRound);
  switch (progress.state) {
    case "probe":
      // The follower is alive but has not responded to the probe. The probe was lost or the follower restarted,
      // so allow another.
      progress.probeSent = false;
      break;
    case "replicate":
      if (progress.match < progress.next - 1 && progress.match === progress.matchAtHeartbeat) {
        sendLossProbe(state, message.from, progress);
      }
      break;
    case "snapshot":
      break;
  }
  progress.matchAtHeartbeat = progress.match;
  if (progress.match < log.lastIndex || progress.state !== "replicate") {
    leadership.replicationDue = true;
  }
}
