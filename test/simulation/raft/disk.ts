// Simulates a node's disk and its faults. Writes become durable in order. A crash keeps a random prefix of the
// unsynced records, which models lost and torn writes. A corrupt record is detected on read and never returned.
//
// The newest record is deliberately never corrupted. A log cannot distinguish a corrupt last record from a torn
// write, and truncates it. That can lose an acknowledged entry, which is a documented limitation.
import {
  type Entry,
  type HardState,
  type LogIndex,
  type LogReader,
  type SnapshotMeta,
  type Term,
  type Write,
  logIndex,
  term as termOf,
} from "../../../src/raft/core/index.js";
import type { EventQueue } from "./event-queue.js";
import type { Prng } from "./prng.js";
import { checksum } from "./state-machine.js";
import { Violation } from "./violation.js";

export interface DiskConditions {
  readonly minSyncUs: number;
  readonly meanSyncUs: number;
  readonly slowProbability: number;
  readonly meanSlowSyncUs: number;
  /** A failed sync stops the node and is never retried. Unsynced data may be lost. */
  readonly failProbability: number;
}

export const HEALTHY_DISK: DiskConditions = {
  minSyncUs: 200,
  meanSyncUs: 300,
  slowProbability: 0,
  meanSlowSyncUs: 0,
  failProbability: 0,
};

/** A record does not match its checksum. The node that reads it must stop permanently. */
export class StorageCorrupt extends Error {
  override readonly name = "StorageCorrupt";
}

export type WriteOutcome = "durable" | "snapshot-corrupt" | "sync-failed";

interface Snapshot {
  readonly meta: SnapshotMeta;
  readonly data: Uint8Array;
}

interface PendingWrite {
  readonly write: Write;
  readonly done: (outcome: WriteOutcome) => void;
}

const NO_HARD_STATE: HardState = { term: termOf(0), vote: undefined, commit: logIndex(0) };

/** The durable state that the checkers inspect. */
export type DurableLog = Pick<
  Disk,
  "hardState" | "firstIndex" | "lastIndex" | "term" | "entries" | "snapshot" | "containsEntry"
>;

export class Disk implements LogReader {
  readonly #events: EventQueue;
  readonly #prng: Prng;
  conditions: DiskConditions = HEALTHY_DISK;
  hardState: HardState = NO_HARD_STATE;
  #entries: Entry[] = [];
  #first = 1;
  /** Term of the entry just before `#first`. */
  #termBefore = 0;
  #snapshot: Snapshot | undefined;
  #partial: { meta: SnapshotMeta; bytes: number[] } | undefined;
  #corruptRecords = new Set<Entry | Snapshot>();
  #pending: PendingWrite[] = [];
  /** Counts crashes, so that a sync started before a crash never completes. */
  #generation = 0;

  constructor(events: EventQueue, prng: Prng) {
    this.#events = events;
    this.#prng = prng;
  }

  /** Makes a write durable some time later, after all writes before it. */
  submit(write: Write, done: (outcome: WriteOutcome) => void): void {
    this.#pending.push({ write, done });
    if (this.#pending.length === 1) this.#syncNext();
  }

  /** Keeps a random prefix of the records that were not synced; the rest is lost. */
  crash(): void {
    this.#generation += 1;
    const pending = this.#pending;
    this.#pending = [];
    const completeWrites = this.#prng.below(pending.length + 1);
    for (const { write } of pending.slice(0, completeWrites)) this.#persist(write, Infinity);
    const torn = pending[completeWrites]?.write;
    if (torn !== undefined) this.#persist(torn, this.#prng.below(torn.entries.length + 2));
    this.#partial = undefined;
  }

  /** Verifies every record before the node starts. Throws {@link StorageCorrupt}. */
  check(): void {
    if (this.isCorrupt()) throw new StorageCorrupt("corruption found when the storage was opened");
  }

  isCorrupt(): boolean {
    if (this.#corruptRecords.size === 0) return false;
    if (this.#snapshot !== undefined && this.#corruptRecords.has(this.#snapshot)) return true;
    return this.#entries.some((entry) => this.#corruptRecords.has(entry));
  }

  /** Corrupts a record other than the newest. Returns false if there is none. */
  corruptRecord(): boolean {
    const candidates: (Entry | Snapshot)[] = this.#entries.slice(0, -1);
    if (this.#snapshot !== undefined) candidates.push(this.#snapshot);
    const victim = this.#prng.pick(candidates);
    if (victim !== undefined) this.#corruptRecords.add(victim);
    return victim !== undefined;
  }

  /** Saves a local snapshot atomically, after a sync delay. */
  saveSnapshot(meta: SnapshotMeta, data: Uint8Array, done: () => void): void {
    const generation = this.#generation;
    this.#events.after(this.#syncTimeUs(), () => {
      if (generation !== this.#generation || meta.index <= (this.#snapshot?.meta.index ?? 0))
        return;
      this.#snapshot = { meta, data };
      done();
    });
  }

  /** Drops entries up to and including `index`, which a snapshot must cover. */
  compact(index: number): void {
    if (index > (this.#snapshot?.meta.index ?? 0)) throw new Error("compaction past the snapshot");
    const dropCount = Math.min(index - this.#first + 1, this.#entries.length);
    if (dropCount <= 0) return;
    this.#termBefore = this.term(logIndex(this.#first + dropCount - 1)) ?? 0;
    this.#entries.splice(0, dropCount);
    this.#first += dropCount;
  }

  snapshotData(meta: SnapshotMeta): Uint8Array {
    if (this.#snapshot?.meta.index !== meta.index) {
      throw new Violation("driver contract", `restore of snapshot ${meta.index}: not on disk`);
    }
    if (this.#corruptRecords.has(this.#snapshot)) throw new StorageCorrupt("snapshot");
    return this.#snapshot.data;
  }

  firstIndex(): LogIndex {
    return logIndex(this.#first);
  }

  lastIndex(): LogIndex {
    return logIndex(this.#first + this.#entries.length - 1);
  }

  term(index: LogIndex): Term | undefined {
    if (index === this.#first - 1) return termOf(this.#termBefore);
    return this.#entries[index - this.#first]?.term;
  }

  entries(from: LogIndex, to: LogIndex, maxBytes: number): readonly Entry[] {
    if (from >= to) return [];
    if (to > this.lastIndex() + 1) {
      throw new Violation(
        "driver contract",
        `entry ${to - 1} was requested before it was persisted`,
      );
    }
    for (const { write } of this.#pending) {
      const replaced = write.entries[0]?.index;
      if (replaced !== undefined && replaced < to) {
        throw new Violation(
          "driver contract",
          `entry ${replaced} was requested while it is replaced`,
        );
      }
    }
    const result: Entry[] = [];
    let bytes = 0;
    for (let index: number = from; index < to; index += 1) {
      const entry = this.#entries[index - this.#first];
      if (entry === undefined) break;
      bytes += entry.data.length;
      if (result.length > 0 && bytes > maxBytes) break;
      if (this.#corruptRecords.size > 0 && this.#corruptRecords.has(entry))
        throw new StorageCorrupt("entry");
      result.push(entry);
    }
    return result;
  }

  snapshot(): SnapshotMeta | undefined {
    return this.#snapshot?.meta;
  }

  snapshotChunk(meta: SnapshotMeta, offset: number, maxBytes: number): Uint8Array | undefined {
    const snapshot = this.#snapshot;
    if (snapshot?.meta.index !== meta.index) return undefined;
    if (this.#corruptRecords.has(snapshot)) throw new StorageCorrupt("snapshot");
    return snapshot.data.subarray(offset, offset + maxBytes);
  }

  /** Whether the committed entry is in the log or covered by the snapshot. */
  containsEntry(index: number, term: number): boolean {
    if (index <= (this.#snapshot?.meta.index ?? 0)) return true;
    return this.term(logIndex(index)) === term;
  }

  #syncNext(): void {
    const generation = this.#generation;
    this.#events.after(this.#syncTimeUs(), () => {
      const pending = this.#pending[0];
      if (generation !== this.#generation || pending === undefined) return;
      if (this.#prng.chance(this.conditions.failProbability)) {
        pending.done("sync-failed");
        return;
      }
      this.#pending.shift();
      const isIntact = this.#persist(pending.write, Infinity);
      if (this.#pending.length > 0) this.#syncNext();
      pending.done(isIntact ? "durable" : "snapshot-corrupt");
    });
  }

  #syncTimeUs(): number {
    const { minSyncUs, meanSyncUs, slowProbability, meanSlowSyncUs } = this.conditions;
    const slowUs = this.#prng.chance(slowProbability) ? this.#prng.exponential(meanSlowSyncUs) : 0;
    return minSyncUs + this.#prng.exponential(meanSyncUs) + slowUs;
  }

  /** Persists the first `records` records of a write. Returns false if its snapshot is corrupt. */
  #persist(write: Write, records: number): boolean {
    let remaining = records;
    if (write.hardState !== undefined) {
      if (remaining <= 0) return true;
      remaining -= 1;
      this.hardState = write.hardState;
    }
    for (const [position, entry] of write.entries.entries()) {
      if (remaining <= 0) return true;
      remaining -= 1;
      if (position === 0) this.#truncateFrom(entry.index);
      this.#entries.push(entry);
    }
    return (
      write.snapshotChunk === undefined || remaining <= 0 || this.#persistChunk(write.snapshotChunk)
    );
  }

  #truncateFrom(index: number): void {
    const keepCount = index - this.#first;
    if (keepCount < 0 || keepCount > this.#entries.length) {
      throw new Violation(
        "driver contract",
        `append at ${index} to a log of ${this.#first}..${this.lastIndex()}`,
      );
    }
    this.#entries.length = keepCount;
  }

  #persistChunk(chunk: NonNullable<Write["snapshotChunk"]>): boolean {
    if (chunk.offset === 0) this.#partial = { meta: chunk.meta, bytes: [] };
    const partial = this.#partial;
    if (partial?.meta.index !== chunk.meta.index || partial.bytes.length !== chunk.offset) {
      throw new Violation(
        "driver contract",
        `chunk of snapshot ${chunk.meta.index} at ${chunk.offset}, ` +
          `where ${partial?.bytes.length ?? 0} bytes of ${partial?.meta.index ?? "none"} are`,
      );
    }
    for (const byte of chunk.data) partial.bytes.push(byte);
    if (!chunk.done) return true;
    const data = Uint8Array.from(partial.bytes);
    const { meta } = chunk;
    this.#partial = undefined;
    if (data.length !== meta.sizeBytes || checksum(data) !== meta.checksum) return false;
    this.#snapshot = { meta, data };
    this.#entries = [];
    this.#first = meta.index + 1;
    this.#termBefore = meta.term;
    return true;
  }
}
