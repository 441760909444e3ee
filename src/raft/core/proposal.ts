// Appends proposed commands to the leader's log. Proposals are rejected on a non-leader, during a transfer, and
// when too much is uncommitted.
import { invariant } from "./errors.js";
import { appendAsLeader } from "./leader-log.js";
import type { ProposalRejection, ProposeResult, Rejected } from "./results.js";
import type { RaftState } from "./state.js";

/** Appends one entry per element of `data`. */
export function propose(state: RaftState, data: readonly Uint8Array[]): ProposeResult {
  const { leadership, config } = state;
  invariant(data.length > 0, "nothing was proposed");
  const reject = (reason: ProposalRejection): Rejected<ProposalRejection> => ({
    kind: "refused",
    reason,
    leader: state.leader,
  });
  if (leadership === undefined) return reject("not-leader");
  if (leadership.transfer !== undefined) return reject("transferring");
  const { uncommitted } = leadership;
  const bytes = data.reduce((sum, command) => sum + command.byteLength, 0);
  // Accept an oversized batch if nothing else is uncommitted. Otherwise it could never be proposed.
  if (uncommitted.bytes > 0 && uncommitted.bytes + bytes > config.maxUncommittedBytes) {
    return reject("too-many-uncommitted");
  }
  const entries = appendAsLeader(state, "command", data);
  const first = entries[0];
  const last = entries.at(-1);
  invariant(first !== undefined && last !== undefined, "the proposal appended no entries");
  uncommitted.batches.push({ lastIndex: last.index, bytes });
  uncommitted.bytes += bytes;
  return { kind: "accepted", index: first.index, term: first.term };
}
