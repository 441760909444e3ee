// Deliberate bugs in elections, terms and transfers of leadership.
import { type Mutation, mutation } from "./mutation.js";

export const ELECTION_MUTATIONS: readonly Mutation[] = [
  mutation(
    "election.ts",
    "votes for candidates whose log is behind",
    "return isUpToDate(request, voter.log) && (voter.vote === request.from || hasVoteAvailable);",
    "return voter.vote === request.from || hasVoteAvailable;",
  ),
  mutation(
    "election.ts",
    "votes for several candidates in a term",
    "const hasVoteAvailable = voter.vote === undefined && voter.leader === undefined;",
    "const hasVoteAvailable = voter.leader === undefined;",
  ),
  mutation(
    "election.ts",
    "sends a vote before it is on disk",
    "if (granted) state.outbox.sendAfterWrite(response);",
    "if (granted) state.outbox.send(response);",
  ),
  mutation(
    "election.ts",
    "requests votes before its own vote is on disk",
    "else outbox.sendAfterWrite(request);",
    "else outbox.send(request);",
  ),
  mutation(
    "election.ts",
    "counts pre-votes as votes",
    'if (state.role === "pre-candidate") campaign(state, false);',
    'if (state.role === "pre-candidate") { campaign(state, false); becomeLeader(state); }',
  ),
  mutation(
    "election.ts",
    "treats a pre-vote response as a vote response",
    'const expectedRole = message.preVote ? "pre-candidate" : "candidate";\n  if (state.role !== expectedRole) return;',
    'if (state.role === "follower" || state.role === "leader") return;',
  ),
  mutation(
    "election.ts",
    "grants pre-votes while it has an active leader",
    " && !isLeaderActive;",
    ";",
  ),
  mutation(
    "election.ts",
    "never counts its own vote",
    'if (state.role === "candidate") recordVote(state, state.id, true);',
    "",
  ),
  mutation(
    "ready-batch.ts",
    "counts its own vote before it is on disk",
    "if (write.term === state.term && write.vote === state.id) countOwnVote(state);",
    "countOwnVote(state);",
  ),
  mutation("roles.ts", "keeps its vote in a new term", "    state.vote = undefined;\n", ""),
  mutation(
    "roles.ts",
    "stays in the old term as a candidate",
    "state.term = asTerm(state.term + 1);",
    "",
  ),
  mutation("roles.ts", "does not vote for itself", "state.vote = state.id;", ""),
  mutation(
    "roles.ts",
    "starts a term without a no-op entry",
    '  appendAsLeader(state, "noop", [EMPTY_DATA]);\n',
    "",
  ),
  mutation(
    "roles.ts",
    "does not fail pending reads when it steps down",
    "  failPendingReads(state);\n",
    "",
  ),
  mutation(
    "quorum/majority.ts",
    "treats half of the voters as a majority",
    "return Math.floor(voters / 2) + 1;",
    "return Math.ceil(voters / 2);",
  ),
  mutation(
    "quorum/joint.ts",
    "wins an election with only the incoming majority",
    'return incoming === "won" && outgoing === "won" ? "won" : "pending";',
    'return incoming === "won" ? "won" : "pending";',
  ),
  mutation(
    "quorum/joint.ts",
    "commits with either majority of a joint configuration",
    "majorityIndex(quorum.outgoing, progressOf),",
    "",
  ),
  mutation(
    "step.ts",
    "does not notify a deposed leader of the new term",
    '      state.outbox.send({\n        ...envelope,\n        kind: "heartbeat-response",\n        readRound: 0,\n        leadershipPriority: effectivePriority(state),\n      });\n',
    "",
  ),
  mutation(
    "step.ts",
    "accepts appends from earlier terms",
    "if (message.term < state.term) {",
    'if (message.term < state.term && message.kind !== "append-request") {',
  ),
  mutation(
    "tick.ts",
    "a leader never checks that it still has a quorum",
    "if (hasQuorum(state, leadership)) {",
    "if (true as boolean) {",
  ),
  mutation(
    "tick.ts",
    "a leader undercounts elapsed ticks in its quorum check",
    "leadership.quorumElapsed += countedTicks;",
    "leadership.quorumElapsed += 1;",
  ),
  mutation(
    "tick.ts",
    "steps down after a stall without reading the queued responses",
    "leadership.quorumElapsed += countedTicks;",
    "leadership.quorumElapsed += elapsedTicks;",
  ),
  mutation(
    "step.ts",
    "counts acknowledgements from an earlier term",
    "if (message.term < state.term) {",
    'if (message.term < state.term && message.kind !== "append-response") {',
  ),
  // Transfers.
  mutation(
    "leadership-transfer.ts",
    "never aborts a leadership transfer",
    "    leadership.transfer = undefined;\n  }\n}\n\n/**\n * Transfers leadership",
    "  }\n}\n\n/**\n * Transfers leadership",
  ),
  mutation(
    "effective-priority.ts",
    "asks for the leadership again right after it was not elected",
    "const shouldAvoidLeading = state.transferBackoff.remainingTicks > 0 || isDiskStalled(state);",
    "const shouldAvoidLeading = isDiskStalled(state);",
  ),
  // A leader that is reported as down.
  mutation(
    "leader-contact.ts",
    "deposes a live leader that was wrongly reported as down",
    "    state.fastElectionsLeft = 0;\n    resetElectionTimer(state);\n",
    "",
  ),
  mutation(
    "leader-contact.ts",
    "campaigns in haste because another follower is gone",
    " || state.leader !== peer) return;",
    ") return;",
  ),
  mutation(
    "leader-contact.ts",
    "treats a leader that is down as active",
    "  state.leaderContactElapsed = Infinity;\n",
    "",
  ),
  mutation(
    "roles.ts",
    "campaigns in haste for ever",
    "  state.fastElectionsLeft = Math.max(0, state.fastElectionsLeft - 1);\n",
    "",
  ),
  mutation(
    "effective-priority.ts",
    "never asks for the leadership again after it was once not elected",
    "if (transferBackoff.remainingTicks > 0) transferBackoff.remainingTicks -= 1;",
    "if (transferBackoff.remainingTicks < 0) transferBackoff.remainingTicks -= 1;",
  ),
  mutation(
    "election.ts",
    "counts a grant from an earlier pre-vote round",
    "  if (message.granted && message.term !== state.campaign?.term) return;\n",
    "",
  ),
  mutation(
    "state.ts",
    "campaigns during a snapshot install",
    "  if (state.receiving.installing !== undefined) return false;\n",
    "",
  ),
  mutation(
    "leadership-transfer.ts",
    "sends TimeoutNow to a server that is behind",
    "  if (leadership.peers.get(to)?.match !== log.lastIndex) return;\n",
    "  if (log.lastIndex < 0) return;\n",
  ),
  mutation(
    "leadership-transfer.ts",
    "transfers leadership to a server that lacks committed entries",
    "      progress.match >= log.commit &&\n",
    "",
  ),
  // A stalled disk.
  mutation(
    "leadership-transfer.ts",
    "keeps its leadership while its disk is stalled",
    "?? effectivePriority(state);",
    "?? state.leadershipPriority;",
  ),
  mutation(
    "ready-batch.ts",
    "treats a disk that makes progress as stalled",
    "  disk.stalledTicks = 0;\n",
    "",
  ),
];
