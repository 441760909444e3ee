// What each rule must never return. A simulation can miss the harm of an unsafe result, so it is reported as a
// hazard. Any safe result is accepted here, and the simulation decides whether the rule permits enough progress.
import type { acceptsFence } from "../../src/queue/state/assignment-rules.js";
import type { checkConsistency } from "../../src/raft/core/append-entries.js";
import type { nextCommitIndex } from "../../src/raft/core/commit.js";
import type { shouldGrantPreVote, shouldGrantVote } from "../../src/raft/core/election.js";
import type { majorityIndex, majorityVote } from "../../src/raft/core/quorum/majority.js";
import type { isCommitCurrent, isRoundConfirmed } from "../../src/raft/core/read-index.js";
import type { LogIndex, NodeId, Term } from "../../src/raft/core/types.js";
import type { PropertyName } from "../check/properties.js";
import { isCount } from "../simulator/describe.js";

/** The property at risk, and what the node did. */
type Hazard = readonly [PropertyName, string] | undefined;
/** A rule's result, followed by its arguments. */
type Call<Rule extends (...args: never[]) => unknown> = [ReturnType<Rule>, ...Parameters<Rule>];

interface Requirement {
  readonly returns: { readonly text: string; readonly accepts: (result: unknown) => boolean };
  readonly hazard?: (...call: never[]) => Hazard;
}

const BOOLEAN = {
  text: "true or false",
  accepts: (result: unknown) => typeof result === "boolean",
};
const NUMBER = {
  text: "a number",
  accepts: (result: unknown) => typeof result === "number" && !Number.isNaN(result),
};
const OUTCOMES: readonly unknown[] = ["won", "lost", "pending"];

export const REQUIREMENTS: Partial<Record<string, Requirement>> = {
  shouldGrantVote: {
    returns: BOOLEAN,
    hazard: (...[isGranted, voter, request]: Call<typeof shouldGrantVote>) =>
      isGranted && isBehind(voter, request)
        ? ["leader completeness", `votes for ${request.from}, whose log is less up to date`]
        : undefined,
  },
  shouldGrantPreVote: {
    returns: BOOLEAN,
    hazard(...[isGranted, voter, request, isLeaderActive]: Call<typeof shouldGrantPreVote>) {
      if (!isGranted || !(isLeaderActive || isBehind(voter, request))) return undefined;
      const reason = isLeaderActive ? "the leader is active" : "its log would be rejected";
      return ["leader stability", `lets ${request.from} raise the term, although ${reason}`];
    },
  },
  majorityVote: {
    returns: { text: '"won", "lost" or "pending"', accepts: (result) => OUTCOMES.includes(result) },
    hazard(...[result, voters, vote]: Call<typeof majorityVote>) {
      if (result === "won" && !isMajority(voters, (id) => vote(id) === true))
        return ["election safety", "wins without a majority"];
      if (result === "lost" && isMajority(voters, (id) => vote(id) !== false))
        return ["liveness", "concedes an election that it can still win"];
      return undefined;
    },
  },
  checkConsistency: {
    returns: {
      text: 'a count or "reject"',
      accepts: (result) => result === "reject" || isCount(result),
    },
    hazard(
      ...[result, log, { prevLogIndex, prevLogTerm, entries }]: Call<typeof checkConsistency>
    ) {
      if (result === "reject") return undefined;
      const lacks = ({ index, term }: { index: LogIndex; term: Term }): boolean =>
        index > log.commit && log.term(index) !== term;
      const missing = [
        { index: prevLogIndex, term: prevLogTerm },
        ...entries.slice(0, result),
      ].find(lacks);
      if (missing !== undefined)
        return [
          "log matching",
          `acknowledges entry ${missing.index}@${missing.term}, which it does not have`,
        ];
      const replaced = entries[result];
      if (replaced === undefined || lacks(replaced)) return undefined;
      return [
        "durability",
        `deletes its log from entry ${replaced.index}, which matches the leader's`,
      ];
    },
  },
  majorityIndex: {
    returns: NUMBER,
    hazard: (...[index, voters, progressOf]: Call<typeof majorityIndex>) =>
      isMajority(voters, (id) => progressOf(id) >= index)
        ? undefined
        : ["commit safety", `relies on ${index}, which no majority has reached`],
  },
  nextCommitIndex: {
    returns: { text: "a log index", accepts: isCount },
    hazard(...[index, log, currentTerm, quorumMatchIndex]: Call<typeof nextCommitIndex>) {
      if (index <= log.commit) return undefined;
      if (index > quorumMatchIndex)
        return ["commit safety", `commits entry ${index}, which no majority has`];
      if (log.term(quorumMatchIndex) === currentTerm) return undefined;
      return [
        "commit safety",
        `leads term ${currentTerm}, and commits entry ${index} of term ${log.term(index)} by counting replicas`,
      ];
    },
  },
  isCommitCurrent: {
    returns: BOOLEAN,
    // Earlier leaders cannot have committed anything past `termStart - 1`.
    hazard: (...[isCurrent, commit, termStart]: Call<typeof isCommitCurrent>) =>
      isCurrent && commit < termStart - 1
        ? [
            "linearizability",
            `reads at ${commit}, but an earlier leader may have committed ${termStart - 1}`,
          ]
        : undefined,
  },
  isRoundConfirmed: {
    returns: BOOLEAN,
    hazard(
      ...[isConfirmed, round, { incoming, outgoing }, ackedRoundOf]: Call<typeof isRoundConfirmed>
    ) {
      const doubting = [incoming, outgoing].find(
        (voters) => !isMajority(voters, (id) => ackedRoundOf(id) >= round),
      );
      if (!isConfirmed || doubting === undefined) return undefined;
      return [
        "linearizability",
        `reads without confirmation from a majority of ${doubting.join(", ")}`,
      ];
    },
  },
  acceptsFence: {
    returns: BOOLEAN,
    hazard: (...[isAccepted, running, fence]: Call<typeof acceptsFence>) =>
      isAccepted && running?.fence !== fence
        ? ["fencing", `accepts fence ${fence}, whose attempt does not own the task`]
        : undefined,
  },
  // The lease has state, so the simulated worker checks its results.
  recordGrant: { returns: BOOLEAN },
  isHeld: { returns: BOOLEAN },
  expiresAtMs: { returns: NUMBER },
  renewedAtMs: { returns: NUMBER },
};

function isBehind(...[{ log }, request]: Parameters<typeof shouldGrantVote>): boolean {
  return (request.lastLogTerm - log.lastTerm || request.lastLogIndex - log.lastIndex) < 0;
}

/** The empty half of a joint quorum imposes no limit. */
function isMajority(voters: readonly NodeId[], agrees: (id: NodeId) => boolean): boolean {
  return voters.length === 0 || voters.filter(agrees).length > voters.length / 2;
}
