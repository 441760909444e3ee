// Gives readers access to the decoded, committed part of a node's log.
import type { CommittedLog } from "../../queue/leader/redis-pipeline/redis-sync.js";
import { committedEntry, type CommittedEntry } from "../../queue/state/committed-entry.js";
import type { QueueMachine } from "../../queue/state/queue-machine.js";
import { logIndex, type RaftStorage } from "../../raft/index.js";

const MAX_READ_BYTES = 4 * 1024 * 1024;

/** The log up to the state machine's applied index. */
export function committedLog(storage: RaftStorage, machine: QueueMachine): CommittedLog {
  return {
    firstIndex: () => storage.firstIndex(),
    appliedIndex: () => machine.appliedIndex,
    read: (from, maxEntries) => readCommitted(storage, machine, from, maxEntries),
  };
}

/** Reads recent entries from the cache, and older ones from storage. */
function readCommitted(
  storage: RaftStorage,
  machine: QueueMachine,
  from: number,
  maxEntries: number,
): readonly CommittedEntry[] {
  const to = Math.min(from + maxEntries, machine.appliedIndex + 1);
  const entries: CommittedEntry[] = [];
  for (let index = from; index < to; index += 1) {
    const entry = machine.recentEntry(index);
    if (entry === undefined) break;
    entries.push(entry);
  }
  if (entries.length > 0) return entries;
  return storage.entries(logIndex(from), logIndex(to), MAX_READ_BYTES).map(committedEntry);
}
