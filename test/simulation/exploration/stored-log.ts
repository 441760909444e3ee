// A server's disk, which holds only durable state. Its content is immutable and replaced on each write, so that
// copies of a server can share it.
import {
  type Entry,
  type HardState,
  type LogIndex,
  type LogReader,
  logIndex,
  type SnapshotMeta,
  type Term,
  term as termOf,
  type Write,
} from "../../../src/raft/core/index.js";
import type { DurableLog } from "../raft/disk.js";
import { Violation } from "../raft/violation.js";

export interface StoredContent {
  readonly hardState: HardState;
  readonly entries: readonly Entry[];
  /** The index of `entries[0]`. `termBefore` is the term of the preceding entry. */
  readonly first: number;
  readonly termBefore: Term;
  readonly snapshot: { readonly meta: SnapshotMeta; readonly data: Uint8Array } | undefined;
}

const EMPTY: StoredContent = Object.freeze({
  hardState: { term: termOf(0), vote: undefined, commit: logIndex(0) },
  entries: [],
  first: 1,
  termBefore: termOf(0),
  snapshot: undefined,
});

export class StoredLog implements LogReader, DurableLog {
  content = EMPTY;

  get hardState(): HardState {
    return this.content.hardState;
  }

  /** Makes a write durable. In the explorer, a snapshot is always a single chunk. */
  put({ hardState, entries, snapshotChunk }: Write): void {
    const { content } = this;
    let newEntries = content.entries;
    if (entries[0] !== undefined) {
      const retainedCount = entries[0].index - content.first;
      if (retainedCount < 0 || retainedCount > newEntries.length) {
        throw new Violation("driver contract", `append at ${entries[0].index}, past the log's end`);
      }
      newEntries = [...newEntries.slice(0, retainedCount), ...entries];
    }
    const next = { ...content, hardState: hardState ?? content.hardState, entries: newEntries };
    if (snapshotChunk === undefined) {
      this.content = Object.freeze(next);
      return;
    }
    const { meta, data } = snapshotChunk;
    this.content = Object.freeze({
      ...next,
      entries: [],
      first: meta.index + 1,
      termBefore: meta.term,
      snapshot: { meta, data },
    });
  }

  /** Replaces the entries that a local snapshot covers with the snapshot. */
  compact(meta: SnapshotMeta, data: Uint8Array): void {
    const { content } = this;
    this.content = Object.freeze({
      ...content,
      entries: content.entries.slice(meta.index + 1 - content.first),
      first: meta.index + 1,
      termBefore: meta.term,
      snapshot: { meta, data },
    });
  }

  firstIndex(): LogIndex {
    return logIndex(this.content.first);
  }

  lastIndex(): LogIndex {
    return logIndex(this.content.first + this.content.entries.length - 1);
  }

  term(index: LogIndex): Term | undefined {
    const { entries, first, termBefore } = this.content;
    return index === first - 1 ? termBefore : entries[index - first]?.term;
  }

  entries(from: LogIndex, to: LogIndex): readonly Entry[] {
    if (to > this.lastIndex() + 1) {
      throw new Violation(
        "driver contract",
        `entry ${to - 1} was requested before it was persisted`,
      );
    }
    const { entries, first } = this.content;
    return entries.slice(from - first, to - first);
  }

  snapshot(): SnapshotMeta | undefined {
    return this.content.snapshot?.meta;
  }

  snapshotChunk(meta: SnapshotMeta, offset: number, maxBytes: number): Uint8Array | undefined {
    const { snapshot } = this.content;
    if (snapshot?.meta.index !== meta.index) return undefined;
    return snapshot.data.subarray(offset, offset + maxBytes);
  }

  /** Whether the committed entry is in the log or covered by the snapshot. */
  containsEntry(index: number, term: number): boolean {
    return index < this.content.first || this.term(logIndex(index)) === term;
  }
}
