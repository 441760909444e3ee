// Deliberate bugs in membership changes.
import { type Mutation, mutation } from "./mutation.js";

export const MEMBERSHIP_MUTATIONS: readonly Mutation[] = [
  mutation(
    "membership-change.ts",
    "starts a change while another is in progress",
    "if (index > log.commit || isJoint(membership)) return",
    "if (isJoint(membership) && index > log.lastIndex) return",
  ),
  mutation(
    "membership-change.ts",
    "swaps voters without a joint configuration",
    "    outgoing: from.voters,\n",
    "    outgoing: [],\n",
  ),
  mutation(
    "membership-change.ts",
    "leaves a joint configuration before it is committed",
    "if (index > state.log.commit) return;\n  if (isJoint(membership)) {",
    "if (isJoint(membership)) {",
  ),
  mutation(
    "membership-change.ts",
    "never leaves a joint configuration",
    "    appendMembership(state, leaveJoint(membership));\n",
    "",
  ),
  mutation(
    "membership-log.ts",
    "keeps a configuration whose entry was dropped",
    "this.#records = this.#records.filter((record) => record.index < index);",
    "",
  ),
  mutation(
    "membership-log.ts",
    "starts with the bootstrap configuration instead of the snapshot's",
    "snapshot?.membership ?? bootstrap,",
    "bootstrap,",
  ),
  mutation(
    "leader-log.ts",
    "does not replicate to servers that were added",
    "if (!isNew) continue;",
    "if (index > 0) continue;",
  ),
  mutation(
    "leader-log.ts",
    "reuses stale progress for a server that was removed and added again",
    "existing === undefined || existing.removalIndex !== undefined;",
    "existing === undefined;",
  ),
  mutation(
    "leader-log.ts",
    "accepts a response from a server's earlier membership",
    "return progress?.admittedAt === admittedAt ? progress : undefined;",
    "return progress;",
  ),
  mutation(
    "leader-log.ts",
    "gives a newly added voter no grace period in the quorum check",
    "progress.isNewlyAdded = true;",
    "",
  ),
  mutation(
    "tick.ts",
    "waits forever for the first response of a newly added member",
    "    progress.isNewlyAdded = false;\n",
    "",
  ),
  mutation(
    "append-entries.ts",
    "omits the admission index from its acknowledgements",
    "    admittedAt,\n    result,",
    "    result,",
  ),
  mutation(
    "membership-change.ts",
    "does not confirm pending reads after a change shrinks the quorum",
    "  maybeConfirmReads(state);\n",
    "",
  ),
  mutation(
    "membership-change.ts",
    "starts a change before it has committed an entry of its own term",
    '  if (log.commit < leadership.termStart) return reject("term-not-committed");\n',
    "",
  ),
];
