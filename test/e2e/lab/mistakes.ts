// Typical mistakes in each exercise, as edits of a correct solution.
import type { PropertyName } from "../../../lab/check/properties.js";
import type { Edit } from "../../support/lab-solutions.js";

interface Mistake {
  readonly mistake: string;
  readonly edits: readonly Edit[];
  readonly breaks: PropertyName;
  /** The cause and the effect, which the printed trace must contain. */
  readonly shows: RegExp;
}

/** Correct variations of the Raft node. */
export const NO_OP: Edit = [
  "this.#lastIndex() + 1);\n    this.#broadcast();",
  "this.#lastIndex() + 1);\n this.propose(null);",
];
export const SMALL_BATCHES: Edit = [
  "this.#entriesAfter(prevLogIndex)",
  "this.#entriesAfter(prevLogIndex).slice(0, 8)",
];

export const OLD_TERM_COMMIT: Edit = [
  "if (this.#termAt(index) !== this.#state.currentTerm) return;",
  "",
];

export const MISTAKES: Partial<Record<string, readonly Mistake[]>> = {
  registry: [
    {
      mistake: "never expiring a record",
      edits: [["this.#addresses.delete(member);", ""]],
      breaks: "expiry",
      shows: /n\d crashes.*still sends clients to it/s,
    },
    {
      mistake: "expiring after one missed heartbeat",
      edits: [["5_000", "1_500"]],
      breaks: "discovery",
      shows: /is disconnected.*\(lost\) heartbeat.*does not list it/s,
    },
    {
      mistake: "keeping the first address",
      edits: [["this.#addresses.set(", "if (!this.#addresses.has(from)) this.#addresses.set("]],
      breaks: "discovery",
      shows: /restarts.*sends clients to/s,
    },
    {
      mistake: "registering only once",
      edits: [
        [
          "address: this.host.address });",
          "address: this.host.address, isFirst: !this.hasSent }); this.hasSent = true;",
        ],
        ["this.#addresses.set(", "if (message.isFirst) this.#addresses.set("],
      ],
      breaks: "discovery",
      shows: /heartbeat.*does not list it/s,
    },
    {
      mistake: "sending a heartbeat every 10 ms",
      edits: [["1_000", "10"]],
      breaks: "traffic",
      shows: /heartbeat.*more than 20 messages/s,
    },
  ],
  detector: [
    {
      mistake: "a timeout of one second",
      edits: [["ROUNDS = 7", "ROUNDS = 2"]],
      breaks: "accuracy",
      shows: /is disconnected.*\(lost\) alive.*suspects/s,
    },
    {
      mistake: "a timeout of ten seconds",
      edits: [["ROUNDS = 7", "ROUNDS = 20"]],
      breaks: "completeness",
      shows: /crashes.*does not suspect/s,
    },
    {
      mistake: "trusting only the direct link",
      edits: [["if (from === node) this.#announce(node);", ""]],
      breaks: "accuracy",
      shows: /is disconnected from n\d\n.*\(lost\) alive/s,
    },
    {
      mistake: "blaming the peers for its own freeze",
      edits: [
        [
          "this.#round += 1;",
          "this.#round = (this.host.now() - (this.startMs ??= this.host.now())) / ROUND_MS;",
        ],
      ],
      breaks: "accuracy",
      shows: /freezes.*resumes.*suspects n\d, n\d, n\d/s,
    },
  ],
  balancer: [
    {
      mistake: "having no fallback if all workers are paused",
      edits: [["healthy.length > 0", "true"]],
      breaks: "exception",
      shows: /w3 stops accepting tasks.*choose threw/s,
    },
    {
      mistake: "round robin",
      edits: [
        [
          /const \{ id \} = [^;]+;/,
          "const { id } = eligible[Number(task.id.slice(5)) % eligible.length];",
        ],
      ],
      breaks: "balance",
      shows: /gives task-\d+ to w1 .*waiting\), not w/s,
    },
    {
      mistake: "ignoring the number of slots",
      edits: [[" / slots", ""]],
      breaks: "balance",
      shows: /w2 becomes 4 times slower.*gives task-\d+ to w2/s,
    },
    {
      mistake: "ignoring the task's type",
      edits: [["types.includes(task.type)", "true"]],
      breaks: "eligibility",
      shows: /of type video, which only w3, w4/s,
    },
    {
      mistake: "feeding a worker that fails quickly",
      edits: [['outcome === "failed"', "false"]],
      breaks: "failure avoidance",
      shows: /starts to fail.*task-\d+ failed/s,
    },
    {
      mistake: "never retrying a worker that failed",
      edits: [["2_000", "Infinity"]],
      breaks: "balance",
      shows: /w2 works normally again.*not w2 \(0 of/s,
    },
  ],
  lease: [
    {
      mistake: "counting from the latest keepalive",
      edits: [["sentAtMs + leaseMs", "Math.max(sentAtMs, ...this.#sentAtMs.values()) + leaseMs"]],
      breaks: "lease safety",
      shows: /UNSAFE: w\d relies on its lease.*still holds/s,
    },
    {
      mistake: "accepting a grant from before a revocation",
      edits: [["this.#sentAtMs.clear();", ""]],
      breaks: "lease safety",
      shows: /revokes its lease.*no valid grant/s,
    },
  ],
  fence: [
    {
      mistake: "accepting any result for a running task",
      edits: [["running?.fence === fence", "running !== undefined"]],
      breaks: "fencing",
      shows: /acceptsFence.*returned true.*ended the attempt/s,
    },
  ],
  takeover: [
    {
      mistake: "allowing no margin for a slow clock",
      edits: [["1.25", "1"]],
      breaks: "lease safety",
      shows: /gives attempt 2.*runs twice/s,
    },
    {
      mistake: "forgetting the leases in a crash",
      edits: [["for (const task of this.#fences.keys()) this.#extend(task);", ""]],
      breaks: "lease safety",
      shows: /coordinator restarts.*runs twice/s,
    },
    {
      mistake: "a store that accepts every write",
      edits: [["fence < (this.#highestFences.get(task) ?? 0)", "false"]],
      breaks: "fencing",
      shows: /delayed messages arrive.*overwrite the data/s,
    },
    {
      mistake: "a store that accepts each fence once",
      edits: [["fence < (", "fence <= ("]],
      breaks: "liveness",
      shows: /store rejected a write/s,
    },
    {
      mistake: "reusing the fence",
      edits: [["(this.#fences.get(task) ?? 0) + 1", "1"]],
      breaks: "fencing",
      shows: /attempt 1 .*fence 1.*attempt 2 .*fence 1/s,
    },
    {
      mistake: "accepting any result",
      edits: [["return this.#fences.get(task) === fence;", "return true;"]],
      breaks: "fencing",
      shows: /accepted the result of attempt/s,
    },
    {
      mistake: "never reassigning a task",
      edits: [["1.25", "Infinity"]],
      breaks: "takeover",
      shows: /got no task/s,
    },
  ],
  vote: [
    {
      mistake: "comparing logs by length",
      edits: [["lastLogTerm === voterLog.lastTerm", "true"]],
      breaks: "no lost tasks",
      shows: /is acknowledged.*shouldGrantVote.*returned true.*is lost/s,
    },
    {
      mistake: "voting twice",
      edits: [["voter.vote === undefined && ", ""]],
      breaks: "one vote per term",
      shows: /shouldGrantVote\(voter: vote=n.*returned true/s,
    },
  ],
  count: [
    {
      mistake: "taking half for a majority",
      edits: [["granted >= majorityOf(voters.length)", "granted >= voters.length / 2"]],
      breaks: "election safety",
      shows: /wins without a majority.*both elected/s,
    },
  ],
  "pre-vote": [
    {
      mistake: "ignoring a working leader",
      edits: [[" && !isLeaderActive", ""]],
      breaks: "leader stability",
      shows: /isLeaderActive=true\) returned true.*step down/s,
    },
  ],
  election: [
    {
      mistake: "stepping down without an election timer",
      edits: [['if (this.#role === "leader") this.#resetElectionTimer();', ""]],
      breaks: "liveness",
      shows: /follower without a timer/s,
    },
    {
      mistake: "following a leader of an earlier term",
      edits: [["message.term < this.#state.currentTerm", '$& && message.type !== "AppendEntries"']],
      breaks: "leader stability",
      shows: /old messages arrive.*AppendEntries term=1.*stopped leading/s,
    },
    {
      mistake: "a fixed election timeout",
      edits: [["this.host.random()", "0"]],
      breaks: "liveness",
      shows: /is candidate.*did not agree on a leader/s,
    },
    {
      mistake: "sending only one heartbeat",
      edits: [['this.host.setTimer("heartbeat", HEARTBEAT_INTERVAL_MS);', ""]],
      breaks: "leader stability",
      shows: /is candidate.*nothing had failed/s,
    },
    {
      mistake: "not saving the vote",
      edits: [[/(votedFor = from;)\s+this.host.save\(this.#state\);/, "$1"]],
      breaks: "election safety",
      shows: /n2 → n1 .*=true.*n2 restarts.*n2 → n3 .*=true.*both elected in term 1/s,
    },
    {
      mistake: "saving the vote after responding",
      edits: [
        [/(votedFor = from;)\s+this.host.save\(this.#state\);/, "$1"],
        ["request.term, voteGranted });", "$& this.host.save(this.#state);"],
      ],
      breaks: "election safety",
      shows: /crashes immediately after sending.*both elected/s,
    },
    {
      mistake: "clearing the vote on a heartbeat",
      edits: [["#followLeader(): void {", "$& this.#state.votedFor = null;"]],
      breaks: "election safety",
      shows: /both elected in term 1/s,
    },
    {
      mistake: "counting a duplicated vote",
      edits: [["this.#votes.add(from)", "this.#votes.add(this.#votes.size)"]],
      breaks: "election safety",
      shows:
        /duplicates messages.*n2 → n1 RequestVoteResponse.*n2 → n1 RequestVoteResponse.*both elected/s,
    },
    {
      mistake: "counting a vote of an earlier term",
      edits: [["message.term < this.#state.currentTerm", "$& && !message.voteGranted"]],
      breaks: "election safety",
      shows: /RequestVoteResponse term=1.*both elected in term 2/s,
    },
    {
      mistake: "keeping the votes of an earlier campaign",
      edits: [["this.#votes.clear();", ""]],
      breaks: "election safety",
      shows: /n1 is candidate in term 1.*both elected in term 2/s,
    },
  ],
  append: [
    {
      mistake: "ignoring the previous entry's term",
      edits: [
        [
          "!has(request.prevLogIndex, request.prevLogTerm)",
          "request.prevLogIndex > log.commit && log.term(request.prevLogIndex) === undefined",
        ],
      ],
      breaks: "no lost tasks",
      shows: /which it does not have/s,
    },
    {
      mistake: "overlooking compacted entries",
      edits: [["!has(index, term)", "log.term(index) !== term"]],
      breaks: "core invariant",
      shows: /checkConsistency.*deletes its log/s,
    },
  ],
  commit: [
    {
      mistake: "committing an old term's entry",
      edits: [[" && log.term(quorumMatchIndex) === currentTerm", ""]],
      breaks: "no lost tasks",
      shows: /by counting replicas.*task-1 is acknowledged.*deletes task-1.*task-1 is lost/s,
    },
  ],
  read: [
    {
      mistake: "reading without a quorum",
      edits: [["quorumIndex(quorum, ackedRoundOf) >= round", "true"]],
      breaks: "linearizability",
      shows: /isRoundConfirmed.*returned true.*already committed/s,
    },
    {
      mistake: "reading before the term's first commit",
      edits: [["commit >= termStart", "true"]],
      breaks: "linearizability",
      shows: /isCommitCurrent.*returned true.*already committed/s,
    },
  ],
  replication: [
    {
      mistake: "retrying after a rejection has deposed it",
      edits: [['this.#role !== "leader" || ', ""]],
      breaks: "no lost tasks",
      shows: /is acknowledged.*n1 → n3 AppendEntries.*is lost/s,
    },
    {
      mistake: "committing an old term's entry",
      edits: [OLD_TERM_COMMIT],
      breaks: "no lost tasks",
      shows: /task-1 is acknowledged.*can still win.*deletes task-1.*task-1 is lost/s,
    },
    {
      mistake: "committing an old term's entry, despite a no-op",
      edits: [OLD_TERM_COMMIT, NO_OP, SMALL_BATCHES],
      breaks: "no lost tasks",
      shows: /can still win.*task-\d+ is lost/s,
    },
    {
      mistake: "voting for an outdated log",
      edits: [["isUpToDate && ", ""]],
      breaks: "no lost tasks",
      shows: /leads term \d without.*is lost/s,
    },
    {
      mistake: "acknowledging entries without saving them",
      edits: [[/(slice\(firstNew\)\);)\s+this.host.save\(this.#state\);/, "$1"]],
      breaks: "no lost tasks",
      shows: /only 1 of 3 nodes have saved it.*is lost/s,
    },
    {
      mistake: "ignoring the previous entry's term",
      edits: [["!this.#hasEntry(prevLogIndex, prevLogTerm)", "prevLogIndex > this.#lastIndex()"]],
      breaks: "no lost tasks",
      shows: /is lost/s,
    },
    {
      mistake: "truncating on a delayed request",
      edits: [[/const firstNew = [^;]+;/, "const firstNew = 0;"]],
      breaks: "liveness",
      shows: /entries=\[\].*n3 deletes task-1.*n3 did not apply task-1/s,
    },
    {
      mistake: "taking a response to cover the whole log",
      edits: [["matchIndex.set(from, index)", "matchIndex.set(from, this.#lastIndex())"]],
      breaks: "no lost tasks",
      shows: /delayed messages arrive.*is lost/s,
    },
    {
      mistake: "keeping the match indexes of an earlier term",
      edits: [["this.#matchIndex.clear();", ""]],
      breaks: "no lost tasks",
      shows: /nodes have saved it.*is lost/s,
    },
    {
      mistake: "counting a response of an earlier term",
      edits: [["message.term < this.#state.currentTerm", "$& && !message.success"]],
      breaks: "no lost tasks",
      shows: /nodes have saved it.*is lost/s,
    },
  ],
  snapshot: [
    {
      mistake: "keeping entries that conflict with a snapshot",
      edits: [["this.#hasEntry(index, term) ?", "true ?"]],
      breaks: "log matching",
      shows: /InstallSnapshot.*first saved as/s,
    },
    {
      mistake: "never sending a snapshot",
      edits: [['this.host.send(peer, { type: "InstallSnapshot", term, snapshot });', ""]],
      breaks: "liveness",
      shows: /did not apply/s,
    },
    {
      mistake: "installing an outdated snapshot",
      edits: [["snapshot.index > this.#commitIndex", "true"]],
      breaks: "state machine safety",
      shows: /InstallSnapshot.*goes back to snapshot/s,
    },
    {
      mistake: "not restoring after a restart",
      edits: [["this.#restore(this.#state.snapshot)", "this.#commitIndex = this.#snapshotIndex()"]],
      breaks: "state machine safety",
      shows: /restarts.*needs entry 1 next/s,
    },
  ],
};
