// Describes a call to the learner's rule, including the values behind its callbacks.
import type { checkConsistency } from "../../src/raft/core/append-entries.js";
import type { nextCommitIndex } from "../../src/raft/core/commit.js";
import type { shouldGrantPreVote, shouldGrantVote } from "../../src/raft/core/election.js";
import type { majorityIndex, majorityVote } from "../../src/raft/core/quorum/majority.js";
import type { isRoundConfirmed } from "../../src/raft/core/read-index.js";
import type { NodeId } from "../../src/raft/core/types.js";
import type { acceptsFence } from "../../src/queue/state/assignment-rules.js";
import { show } from "../simulator/describe.js";

const MAX_ENTRIES_SHOWN = 6;

/** Each format has the real function's parameters, so a changed signature fails the type check. */
const FORMATS: Partial<Record<string, (...args: never[]) => string>> = {
  shouldGrantVote: (...[voter, request]: Parameters<typeof shouldGrantVote>) =>
    `voter: vote=${voter.vote ?? "none"} leader=${voter.leader ?? "none"} ` +
    `last=${voter.log.lastIndex}@${voter.log.lastTerm}; ` +
    `request: from=${request.from} last=${request.lastLogIndex}@${request.lastLogTerm}`,
  shouldGrantPreVote: (
    ...[voter, request, isLeaderActive]: Parameters<typeof shouldGrantPreVote>
  ) =>
    `voter: t${voter.term} last=${voter.log.lastIndex}@${voter.log.lastTerm}; ` +
    `request: t${request.term} last=${request.lastLogIndex}@${request.lastLogTerm}; ` +
    `isLeaderActive=${isLeaderActive}`,
  majorityVote: (...[voters, vote]: Parameters<typeof majorityVote>) => perVoter(voters, vote),
  majorityIndex: (...[voters, progressOf]: Parameters<typeof majorityIndex>) =>
    perVoter(voters, progressOf),
  checkConsistency: (...[log, request]: Parameters<typeof checkConsistency>) => {
    const previous = { index: request.prevLogIndex, term: request.prevLogTerm };
    const sent = [previous, ...request.entries.slice(0, MAX_ENTRIES_SHOWN)];
    const [prev, ...entries] = sent.map(({ index, term }) => `${index}@${term}`);
    if (request.entries.length > MAX_ENTRIES_SHOWN) entries.push("...");
    const localEntries = sent.map(({ index }) => `${index}@${log.term(index) ?? "none"}`).join(" ");
    return `log: commit=${log.commit} [${localEntries}]; request: prev=${prev} [${entries.join(" ")}]`;
  },
  nextCommitIndex: (...[log, currentTerm, quorumMatchIndex]: Parameters<typeof nextCommitIndex>) =>
    `commit=${log.commit} currentTerm=${currentTerm} quorumMatchIndex=${quorumMatchIndex}@${log.term(quorumMatchIndex) ?? "none"}`,
  isRoundConfirmed: (...[round, quorum, ackedRoundOf]: Parameters<typeof isRoundConfirmed>) =>
    `round=${round}; incoming: ${perVoter(quorum.incoming, ackedRoundOf)}; ` +
    `outgoing: ${perVoter(quorum.outgoing, ackedRoundOf)}`,
  acceptsFence: (...[running, fence]: Parameters<typeof acceptsFence>) =>
    `${running === undefined ? "undefined" : `{ fence: ${running.fence} }`}, ${fence}`,
};

/** Must run during the call: the arguments are live state. */
export function describeCall(name: string, args: readonly unknown[], result: unknown): string {
  const formattedArgs = FORMATS[name]?.(...(args as never[])) ?? args.map(show).join(", ");
  return `${name}(${formattedArgs}) returned ${show(result)}`;
}

function perVoter(voters: readonly NodeId[], valueOf: (id: NodeId) => unknown): string {
  return voters.map((id) => `${id}=${show(valueOf(id))}`).join(" ") || "no voters";
}
