// The core's view of the log. It combines the in-memory tail with the entries on disk, and tracks the
// persisted, committed and applied indexes.
import { invariant } from "./errors.js";
import { entryBytes, limitBytes, LogTail } from "./log-tail.js";
import { logIndex, term } from "./types.js";
import type { LogReader } from "./options.js";
import type { Entry, LogIndex, SnapshotMeta, Term } from "./types.js";

/** Maximum size of the persisted entries kept in memory until they are applied. */
const MAX_CACHED_BYTES = 8 * 1024 * 1024;

interface InflightWrite {
  readonly sequence: number;
  /** The log is durable up to this index once the write finishes. Truncation lowers it. */
  lastIndex: LogIndex;
}

/** Invariants: applied <= applying <= min(commit, persisted), and max(commit, persisted) <= lastIndex. */
export class RaftLog {
  readonly #reader: LogReader;
  readonly #tail: LogTail;
  readonly #inflightWrites: InflightWrite[] = [];
  /** The next entry to include in a write. persisted < nextToWrite <= lastIndex + 1. */
  #nextToWrite: LogIndex;
  #persisted: LogIndex;
  #commit: LogIndex;
  #applying: LogIndex;
  #applied: LogIndex;
  /** Term of the last entry. Cached because the disk drops its entries while it installs a snapshot. */
  #lastTerm: Term;
  /** Batches delivered but not yet applied, oldest first. */
  readonly #applyingBatches: { readonly lastIndex: LogIndex; readonly bytes: number }[] = [];
  #applyingBytes = 0;

  constructor(reader: LogReader, commit: LogIndex, applied: LogIndex) {
    const last = reader.lastIndex();
    const snapshotIndex = reader.snapshot()?.index ?? logIndex(0);
    invariant(applied >= snapshotIndex, "the state machine is behind the snapshot on disk");
    invariant(commit <= last, "the log on disk ends before the commit index");
    invariant(applied <= last, "the log on disk ends before the applied index");
    this.#reader = reader;
    this.#tail = new LogTail(logIndex(last + 1));
    this.#nextToWrite = logIndex(last + 1);
    this.#persisted = last;
    this.#commit = logIndex(Math.max(commit, applied));
    this.#applying = applied;
    this.#applied = applied;
    const lastTerm = this.term(last);
    invariant(lastTerm !== undefined, "the last entry's term must be known at startup");
    this.#lastTerm = lastTerm;
  }

  get lastIndex(): LogIndex {
    return this.#tail.lastIndex;
  }

  get lastTerm(): Term {
    return this.#lastTerm;
  }

  /** Newest entry known to be on this server's disk. */
  get persisted(): LogIndex {
    return this.#persisted;
  }

  get commit(): LogIndex {
    return this.#commit;
  }

  get applied(): LogIndex {
    return this.#applied;
  }

  firstIndex(): LogIndex {
    return this.#reader.firstIndex();
  }

  snapshot(): SnapshotMeta | undefined {
    return this.#reader.snapshot();
  }

  snapshotChunk(meta: SnapshotMeta, offset: number, maxBytes: number): Uint8Array | undefined {
    return this.#reader.snapshotChunk(meta, offset, maxBytes);
  }

  /** Undefined if the entry is compacted or past the end. 0 for index 0. */
  term(index: LogIndex): Term | undefined {
    if (index === 0) return term(0);
    if (index >= this.#tail.firstIndex) return this.#tail.term(index);
    return this.#reader.term(index);
  }

  matches(index: LogIndex, entryTerm: Term): boolean {
    return this.term(index) === entryTerm;
  }

  /**
   * Returns entries in [from, to), up to about `maxBytes`. A read from disk stops where the tail begins. Empty
   * if `from` is compacted.
   */
  entries(from: LogIndex, to: LogIndex, maxBytes: number): readonly Entry[] {
    if (from >= to) return [];
    if (from >= this.#tail.firstIndex) return this.#tail.sliceLimited(from, to, maxBytes);
    if (from < this.#reader.firstIndex()) return [];
    const end = logIndex(Math.min(to, this.#tail.firstIndex));
    return limitBytes(this.#reader.entries(from, end, maxBytes), maxBytes);
  }

  /**
   * Returns the highest index at or below `from` whose term is at most `maxTerm`. The search stops at `floor`,
   * which is known to match. Leader and follower both use it for fast backtracking (§3.5).
   */
  lastIndexWithTermAtMost(from: LogIndex, maxTerm: Term, floor: LogIndex): LogIndex {
    for (let index = from; index > floor; index = logIndex(index - 1)) {
      const entryTerm = this.term(index);
      if (entryTerm === undefined || entryTerm <= maxTerm) return index;
    }
    return floor;
  }

  append(entries: readonly Entry[]): void {
    for (const entry of entries) this.#tail.push(entry);
    this.#lastTerm = entries.at(-1)?.term ?? this.#lastTerm;
  }

  /** Drops the entries from `index` onward because they conflict with the leader's (§3.5). */
  truncateFrom(index: LogIndex): void {
    invariant(index > this.#commit, `committed entry ${index} would be dropped`);
    const lastRetainedIndex = logIndex(index - 1);
    const lastTerm = this.term(lastRetainedIndex);
    invariant(lastTerm !== undefined, "the term of the last retained entry must be known");
    this.#lastTerm = lastTerm;
    if (index <= this.#tail.firstIndex) this.#tail.reset(index);
    else this.#tail.truncateFrom(index);
    this.#persisted = min(this.#persisted, lastRetainedIndex);
    this.#nextToWrite = min(this.#nextToWrite, index);
    // Writes in flight contain the old entries, so they must not mark the replacements as persisted.
    for (const write of this.#inflightWrites)
      write.lastIndex = min(write.lastIndex, lastRetainedIndex);
  }

  hasUnwritten(): boolean {
    return this.#nextToWrite <= this.lastIndex;
  }

  /** Returns the unwritten entries and assigns them to write `sequence`. */
  takeUnwritten(sequence: number): readonly Entry[] {
    const entries = this.#tail.slice(this.#nextToWrite, logIndex(this.lastIndex + 1));
    this.#nextToWrite = logIndex(this.lastIndex + 1);
    this.#inflightWrites.push({ sequence, lastIndex: this.lastIndex });
    return entries;
  }

  /** Records that a write has finished. */
  markPersisted(sequence: number): void {
    const write = this.#inflightWrites.shift();
    invariant(write?.sequence === sequence, `write ${sequence} was not the next to finish`);
    this.#persisted = logIndex(Math.max(this.#persisted, write.lastIndex));
    this.#trim();
  }

  /**
   * Advances the commit index, which must stay within the log. Returns false if it was already at or past
   * `index`.
   */
  commitTo(index: LogIndex): boolean {
    if (index <= this.#commit) return false;
    invariant(index <= this.lastIndex, `commit ${index} is past the log's end ${this.lastIndex}`);
    this.#commit = index;
    return true;
  }

  hasEntriesToApply(maxApplyingBytes: number): boolean {
    return (
      this.#applying < Math.min(this.#commit, this.#persisted) &&
      this.#applyingBytes < maxApplyingBytes
    );
  }

  /**
   * Returns committed entries to apply, with at most about `maxApplyingBytes` outstanding. They must also be on
   * the local disk, so that the state machine is never ahead of the log after a crash.
   */
  takeCommitted(maxApplyingBytes: number): readonly Entry[] {
    if (!this.hasEntriesToApply(maxApplyingBytes)) return [];
    const from = logIndex(this.#applying + 1);
    const to = logIndex(Math.min(this.#commit, this.#persisted) + 1);
    const entries = this.entries(from, to, maxApplyingBytes - this.#applyingBytes);
    const last = entries.at(-1);
    invariant(
      last !== undefined && entries[0]?.index === from,
      "unapplied entries have been compacted",
    );
    const bytes = entries.reduce((sum, entry) => sum + entryBytes(entry), 0);
    this.#applyingBatches.push({ lastIndex: last.index, bytes });
    this.#applyingBytes += bytes;
    this.#applying = last.index;
    this.#trim();
    return entries;
  }

  markApplied(index: LogIndex): void {
    invariant(index <= this.#applying, `applied ${index} was never delivered for applying`);
    invariant(index >= this.#applied, "the applied index must not decrease");
    this.#applied = index;
    let batch = this.#applyingBatches[0];
    while (batch !== undefined && batch.lastIndex <= index) {
      this.#applyingBytes -= batch.bytes;
      this.#applyingBatches.shift();
      batch = this.#applyingBatches[0];
    }
  }

  /** Resets the log after a snapshot has replaced it on disk. */
  restore(meta: SnapshotMeta): void {
    invariant(meta.index > this.#commit, "the snapshot is not ahead of the commit index");
    this.#tail.reset(logIndex(meta.index + 1));
    this.#lastTerm = meta.term;
    this.#nextToWrite = logIndex(meta.index + 1);
    this.#persisted = meta.index;
    this.#commit = meta.index;
    this.#applying = meta.index;
    for (const write of this.#inflightWrites) write.lastIndex = meta.index;
  }

  #trim(): void {
    while (
      this.#tail.firstIndex <= this.#persisted &&
      (this.#tail.firstIndex <= this.#applying || this.#tail.bytes > MAX_CACHED_BYTES)
    ) {
      this.#tail.dropFirst();
    }
  }
}

function min(a: LogIndex, b: LogIndex): LogIndex {
  return a < b ? a : b;
}
