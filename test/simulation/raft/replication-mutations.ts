// Deliberate bugs in replication, commits, snapshots and reads.
import { type Mutation, mutation } from "./mutation.js";

export const REPLICATION_MUTATIONS: readonly Mutation[] = [
  mutation(
    "append-entries.ts",
    "skips the consistency check",
    "if (!has(request.prevLogIndex, request.prevLogTerm))",
    "if (request.prevLogIndex > log.commit && log.term(request.prevLogIndex) === undefined)",
  ),
  mutation(
    "append-entries.ts",
    "acknowledges entries before they are on disk",
    "if (result.success) state.outbox.sendAfterWrite(response);",
    "if (result.success) state.outbox.send(response);",
  ),
  mutation(
    "append-entries.ts",
    "keeps an entry that conflicts with the leader's",
    "!has(index, term));",
    "!has(index, term) && log.term(index) === undefined);",
  ),
  mutation(
    "append-entries.ts",
    "drops matching entries when a delayed append arrives",
    "if (existingCount < entries.length) replaceFrom(state, entries.slice(existingCount));",
    "const kept = lastNewIndex < log.lastIndex ? Math.max(0, log.commit - prevLogIndex) : existingCount;\n  if (kept < entries.length) replaceFrom(state, entries.slice(kept));",
  ),
  mutation(
    "append-entries.ts",
    "takes the leader's commit past what the append vouches for",
    "logIndex(Math.min(message.leaderCommit, lastNewIndex))",
    "logIndex(Math.min(message.leaderCommit, log.lastIndex))",
  ),
  mutation(
    "commit.ts",
    "commits entries of earlier terms by counting replicas",
    "quorumMatchIndex > log.commit && log.term(quorumMatchIndex) === currentTerm",
    "quorumMatchIndex > log.commit",
  ),
  mutation(
    "commit.ts",
    "counts the leader before its own disk has the entry",
    "id === state.id ? log.persisted",
    "id === state.id ? log.lastIndex",
  ),
  mutation(
    "heartbeat.ts",
    "sends followers a commit index past their match index",
    "commit: logIndex(Math.min(progress.match, log.commit)),",
    "commit: log.commit,",
  ),
  mutation(
    "heartbeat.ts",
    "never notices that an append was lost",
    "progress.match < progress.next - 1 && progress.match === progress.matchAtHeartbeat",
    "false as boolean",
  ),
  mutation("heartbeat.ts", "never repeats a lost probe", "      progress.probeSent = false;\n", ""),
  mutation(
    "progress.ts",
    "backs up to an index that is already known to match",
    "if (rejectedIndex !== this.next - 1 || rejectedIndex <= this.match) return false;",
    "if (rejectedIndex !== this.next - 1 || rejectedIndex > this.match) return false;",
  ),
  mutation(
    "progress.ts",
    "never frees its in-flight window",
    'if (this.state === "replicate") this.inflight.freeUpTo(match);',
    "",
  ),
  mutation(
    "raft-log.ts",
    "counts a write of truncated entries as persisting their replacements",
    "    for (const write of this.#inflightWrites)\n      write.lastIndex = min(write.lastIndex, lastRetainedIndex);\n",
    "",
  ),
  mutation(
    "raft-log.ts",
    "does not write the entries that replace truncated ones",
    "    this.#nextToWrite = min(this.#nextToWrite, index);\n",
    "",
  ),
  mutation(
    "election.ts",
    "compares logs by length alone",
    "return lastLogTerm === voterLog.lastTerm\n    ? lastLogIndex >= voterLog.lastIndex\n    : lastLogTerm > voterLog.lastTerm;",
    "return lastLogIndex >= voterLog.lastIndex;",
  ),
  mutation(
    "raft-log.ts",
    "delivers an entry twice for applying",
    "    this.#applying = last.index;\n    this.#trim();",
    "    this.#applying = logIndex(last.index - (last.index % 7 === 0 && entries.length > 1 ? 1 : 0));\n    this.#trim();",
  ),
  mutation(
    "append-entries.ts",
    "acknowledges the end of its log, matching or not",
    "  acknowledge(state, message, lastNewIndex);\n",
    "  acknowledge(state, message, log.lastIndex);\n",
  ),
  // Reads.
  mutation(
    "read-index.ts",
    "serves reads before its first commit of the term",
    "return commit >= termStart;",
    "return termStart > 0;",
  ),
  mutation(
    "read-index.ts",
    "serves reads without a quorum",
    "return quorumIndex(quorum, ackedRoundOf) >= round;",
    "return round > 0;",
  ),
  mutation(
    "read-index.ts",
    "serves a read with an outdated commit index",
    "respondToRead(state, request, oldest.readIndex);",
    "respondToRead(state, request, (oldest.readIndex - 1) as typeof oldest.readIndex);",
  ),
  // Snapshots.
  mutation(
    "snapshot-receiving.ts",
    "acknowledges a snapshot whose chunks have a gap",
    "if (offset !== expectedOffset) {",
    "if (offset < expectedOffset) {",
  ),
  mutation(
    "snapshot-receiving.ts",
    "acknowledges a snapshot before its checksum is known",
    "    receiving.installing = { meta, sender: { from, admittedAt } };\n",
    '    receiving.installing = { meta, sender: { from, admittedAt } };\n    respond(state, message, meta, { kind: "installed", matchIndex: meta.index });\n',
  ),
  mutation(
    "snapshot-receiving.ts",
    "forgets the configuration of a snapshot",
    "  state.memberships.restore(meta);\n",
    "",
  ),
  mutation(
    "snapshot-sending.ts",
    "never resends a lost chunk",
    "    snapshot.inflightEnd = undefined;\n    leadership.replicationDue = true;\n",
    "",
  ),
  mutation(
    "snapshot-receiving.ts",
    "continues one snapshot with a chunk of another",
    "    a.sizeBytes === b.sizeBytes &&\n    a.checksum === b.checksum\n",
    "    a.sizeBytes === b.sizeBytes\n",
  ),
  mutation(
    "snapshot-receiving.ts",
    "discards a matching log that extends past the snapshot",
    "if (log.commit >= meta.index || log.matches(meta.index, meta.term)) {",
    "if (log.commit >= meta.index) {",
  ),
  mutation(
    "raft-log.ts",
    "counts a write of entries that a snapshot replaced as persisting later entries",
    "    for (const write of this.#inflightWrites) write.lastIndex = meta.index;\n",
    "",
  ),
  mutation(
    "ready-batch.ts",
    "puts the last chunk of a snapshot in the same write as entries",
    "  if (chunk?.done === true && log.hasUnwritten()) return undefined;\n",
    "",
  ),
  mutation(
    "ready-batch.ts",
    "writes a commit index past its persisted entries",
    "commit: logIndex(Math.min(log.commit, log.persisted)),",
    "commit: log.commit,",
  ),
  mutation(
    "append-entries.ts",
    "treats an acknowledgement sent to a former leader as sent to the current one",
    "const isSameRecipient = acknowledged.term === term && acknowledged.admittedAt === admittedAt;",
    "const isSameRecipient = acknowledged.term <= term && acknowledged.admittedAt === admittedAt;",
  ),
];
