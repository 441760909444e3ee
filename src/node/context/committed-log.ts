// Gives readers access to the decoded, committed part of a node's log.
import type { CommittedLog } from "../../queue/leader/redis-pipeline/redis-sync.js";
import { committedEntry, type CommittedEntry } from "../../queue/state/committed-entry.js";
import type { QueueMachine } from "../../queue/state/queue-machine.js";
import { type Entry, logIndex, type RaftStorage } from "../../raft/index.js";

const MAX_READ_BYTES = 4 * 1024 * 1024;
/** More than the definition caches hold. */
const RECENT_BYTES = 32 * 1024 * 1024;

/** The log up to the state machine's applied index. */
export function committedLog(storage: RaftStorage, machine: QueueMachine): CommittedLog {
  return {
    firstIndex: () => storage.firstIndex(),
    appliedIndex: () => machine.appliedIndex,
    sizeBytes: (from, to) => storage.sizeBytes(from, to),
    read: (from, maxEntries) => readCommitted(storage, machine, from, maxEntries),
  };
}

/** The first of the newest committed entries, whose task definitions are worth caching when the log is replayed. */
export function recentEntriesStart(storage: RaftStorage): number {
  let index: number = storage.hardState.commit + 1;
  for (let bytes = 0; bytes < RECENT_BYTES && index > storage.firstIndex(); index -= 1)
    bytes += storage.sizeBytes(index - 1, index);
  return index;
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
  return storage.entries(logIndex(from), logIndex(to), MAX_READ_BYTES).map(lazyEntry);
}

/** Decodes on first use, so that a replay decodes the later entries while Redis applies the earlier ones. */
function lazyEntry(entry: Entry): CommittedEntry {
  let decoded: CommittedEntry | undefined;
  return {
    index: entry.index,
    term: entry.term,
    get batch() {
      return (decoded ??= committedEntry(entry)).batch;
    },
  };
}
