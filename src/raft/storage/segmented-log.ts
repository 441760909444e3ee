// The on-disk log, stored as append-only segments. Each append is one write and one sync, and its entries
// become readable after the sync. An entry at or before the last index implies a truncation.
import type { Entry, HardState } from "../core/index.js";
import { invariant } from "../core/errors.js";
import { type EntryIndex, type EntryLocation, RecentEntries } from "./entry-index.js";
import { LogCorrupt } from "./errors.js";
import type { FileSystem } from "./file-system.js";
import {
  entryIndexAt,
  entryOf,
  entryRecordBytes,
  hardStateRecordBytes,
  type LogRecords,
  putEntry,
  putHardState,
  readRecord,
  sizeOf,
} from "./record.js";
import {
  putSegmentHeader,
  type Segment,
  SEGMENT_HEADER_BYTES,
  type SegmentHeader,
  segmentPath,
} from "./segment.js";

export interface StorageContext {
  readonly dir: string;
  readonly files: FileSystem;
  readonly segmentBytes: number;
  readonly cacheBytes: number;
}

/** The log as found on open. */
export interface RecoveredLog {
  readonly segments: Segment[];
  readonly index: EntryIndex;
  readonly hardState: HardState;
  /** End offset of the last complete batch in the last segment. */
  readonly end: number;
  readonly nextBatch: number;
}

/** Batches up to this size share one buffer. */
const SCRATCH_BYTES = 1024 * 1024;
/** The largest gap between two entries that a single read may span. */
const MAX_READ_GAP_BYTES = 64 * 1024;

export class SegmentedLog {
  readonly #options: StorageContext;
  readonly #segments: Segment[];
  readonly #bySequence: Map<number, Segment>;
  readonly #index: EntryIndex;
  readonly #recent: RecentEntries;
  #hardState: HardState;
  #endOffset: number;
  #nextBatch: number;
  #scratch = Buffer.allocUnsafeSlow(SCRATCH_BYTES);
  /** Serializes the removal of dropped segments, oldest first. */
  #removal: Promise<void> = Promise.resolve();

  constructor(options: StorageContext, recovered: RecoveredLog) {
    this.#options = options;
    this.#segments = recovered.segments;
    this.#bySequence = new Map(recovered.segments.map((segment) => [segment.sequence, segment]));
    this.#index = recovered.index;
    this.#recent = new RecentEntries(options.cacheBytes);
    this.#hardState = recovered.hardState;
    this.#endOffset = recovered.end;
    this.#nextBatch = recovered.nextBatch;
  }

  get hardState(): HardState {
    return this.#hardState;
  }

  get index(): Pick<EntryIndex, "firstIndex" | "lastIndex" | "term" | "sizeBytes"> {
    return this.#index;
  }

  /**
   * Returns entries in [from, to), up to about `maxBytes`. Returns at least one if the range is not empty.
   * @throws LogCorrupt if the data on disk has changed
   */
  entries(from: number, to: number, maxBytes: number): readonly Entry[] {
    const found: Entry[] = [];
    const end = Math.min(to, this.#index.lastIndex + 1);
    let bytes = 0;
    for (let index = from; index < end;) {
      const recent = this.#recent.get(index);
      const run = recent === undefined ? this.#readRun(index, end, maxBytes - bytes) : [recent];
      if (run.length === 0) break;
      for (const entry of run) {
        bytes += entry.data.byteLength;
        if (bytes > maxBytes && found.length > 0) return found;
        found.push(entry);
      }
      index += run.length;
    }
    return found;
  }

  /** Makes the batch durable with one write and one sync. */
  async append(batch: readonly LogRecords[]): Promise<void> {
    const writes = batch.filter(
      (write) => write.hardState !== undefined || write.entries.length > 0,
    );
    if (writes.length === 0) return;
    const lowestIndex = this.#checkOrder(writes);
    const size = sizeOf(writes);
    const active = this.#activeSegment();
    const isFull =
      this.#endOffset > SEGMENT_HEADER_BYTES && this.#endOffset + size > this.#options.segmentBytes;
    // A segment holds no index below its firstIndex, so a truncation before that starts a new segment.
    if (!isFull && lowestIndex >= active.firstIndex) {
      const bytes = this.#encode(0, size, writes, this.#nextBatch);
      await active.file.write(bytes, this.#endOffset);
      await active.file.sync();
      this.#publish(active, this.#endOffset, writes);
      this.#endOffset += size;
      this.#nextBatch += 1;
      return;
    }
    const firstIndex = Math.min(lowestIndex, this.#index.lastIndex + 1);
    const termBefore = this.#index.term(firstIndex - 1);
    invariant(termBefore !== undefined, `the term of entry ${firstIndex - 1} is not known`);
    await this.#roll({ firstIndex, termBefore, restartsLog: false }, writes);
  }

  /** Starts a new segment, unless the current one has no entry. Must not overlap with `append` or `reset`. */
  async closeSegment(): Promise<void> {
    const { lastIndex } = this.#index;
    if (this.#activeSegment().firstIndex > lastIndex) return;
    const termBefore = this.#index.term(lastIndex);
    invariant(termBefore !== undefined, `the term of entry ${lastIndex} is not known`);
    await this.#roll({ firstIndex: lastIndex + 1, termBefore, restartsLog: false }, []);
  }

  /** Discards the log and restarts it after a snapshot. */
  async reset(snapshotIndex: number, snapshotTerm: number): Promise<void> {
    const start = { firstIndex: snapshotIndex + 1, termBefore: snapshotTerm, restartsLog: true };
    await this.#roll(start, []);
    this.#index.reset(start.firstIndex, snapshotTerm);
    this.#recent.clear();
    await this.#drop(this.#segments.slice(0, -1));
  }

  /** Drops the segments that hold only entries before `index`. */
  async dropBefore(index: number): Promise<void> {
    const keepFrom = this.#segments.findLastIndex((segment) => segment.firstIndex <= index);
    const first = this.#segments[keepFrom];
    if (first === undefined || keepFrom === 0) return this.#removal;
    this.#index.dropBefore(first.firstIndex);
    await this.#drop(this.#segments.slice(0, keepFrom));
  }

  async close(): Promise<void> {
    await this.#removal.catch(() => undefined);
    for (const { file } of this.#segments) await file.close();
  }

  #activeSegment(): Segment {
    const active = this.#segments.at(-1);
    invariant(active !== undefined, "the log has no segment");
    return active;
  }

  /** Returns the lowest index in the batch, or Infinity. Throws for a batch that leaves a gap. */
  #checkOrder(writes: readonly LogRecords[]): number {
    let lowestIndex = Infinity;
    let last = this.#index.lastIndex;
    for (const { entries } of writes) {
      for (const [place, { index }] of entries.entries()) {
        const isContiguous = place === 0 ? index <= last + 1 : index === last + 1;
        invariant(isContiguous, `entry ${index} would leave a gap after ${last}`);
        last = index;
      }
      lowestIndex = Math.min(lowestIndex, entries[0]?.index ?? Infinity);
    }
    invariant(
      lowestIndex >= this.#index.firstIndex,
      `entry ${lowestIndex} is compacted and cannot be replaced`,
    );
    return lowestIndex;
  }

  /** Encodes a batch, leaving `reservedBytes` bytes in front for a header. */
  #encode(
    reservedBytes: number,
    size: number,
    writes: readonly LogRecords[],
    batch: number,
  ): Buffer {
    const total = reservedBytes + size;
    const into = total <= SCRATCH_BYTES ? this.#scratch : Buffer.allocUnsafeSlow(total);
    let offset = reservedBytes;
    for (const [place, { hardState, entries }] of writes.entries()) {
      const isLast = place === writes.length - 1;
      if (hardState !== undefined) {
        offset = putHardState(into, offset, hardState, batch, isLast && entries.length === 0);
      }
      for (const [position, entry] of entries.entries()) {
        offset = putEntry(into, offset, entry, batch, isLast && position === entries.length - 1);
      }
    }
    invariant(offset === total, "the encoded batch does not have the computed size");
    return into.subarray(0, total);
  }

  /** Starts a new segment with the hard state and a batch. The segment is valid only once both are complete. */
  async #roll(
    start: Omit<SegmentHeader, "sequence">,
    writes: readonly LogRecords[],
  ): Promise<void> {
    const { dir, files } = this.#options;
    const header = { ...start, sequence: this.#activeSegment().sequence + 1 };
    const batch = [{ hardState: this.#hardState, entries: [] }, ...writes];
    const size = sizeOf(batch);
    const bytes = this.#encode(SEGMENT_HEADER_BYTES, size, batch, 0);
    putSegmentHeader(bytes, header);
    const path = segmentPath(dir, header.sequence);
    const file = await files.open(path, "create");
    try {
      await file.write(bytes, 0);
      await file.sync();
      await files.syncDirectory(dir);
    } catch (error) {
      await file.close();
      throw error;
    }
    // Add the segment only now. Otherwise a concurrent compaction could drop older segments before it is
    // durable.
    const segment: Segment = { ...header, path, file };
    this.#segments.push(segment);
    this.#bySequence.set(segment.sequence, segment);
    this.#publish(segment, SEGMENT_HEADER_BYTES, batch);
    this.#endOffset = bytes.byteLength;
    this.#nextBatch = 1;
  }

  /** Makes a durable batch visible to readers. */
  #publish(segment: Segment, start: number, writes: readonly LogRecords[]): void {
    let offset = start;
    for (const { hardState, entries } of writes) {
      if (hardState !== undefined) {
        this.#hardState = hardState;
        offset += hardStateRecordBytes(hardState);
      }
      for (const entry of entries) {
        const length = entryRecordBytes(entry.data.byteLength);
        this.#index.put(entry.index, entry.term, segment.sequence, offset, length);
        this.#recent.push(entry);
        offset += length;
      }
    }
  }

  async #drop(dropped: readonly Segment[]): Promise<void> {
    this.#segments.splice(0, dropped.length);
    for (const { sequence } of dropped) this.#bySequence.delete(sequence);
    const { dir, files } = this.#options;
    this.#removal = this.#removal.then(async () => {
      for (const { file } of dropped) await file.close();
      for (const segment of dropped) {
        await files.remove(segment.path);
        // Sync each removal, because a gap between segments would look like corruption on the next open.
        await files.syncDirectory(dir);
      }
    });
    await this.#removal;
  }

  /** Reads consecutive entries from one segment with a single read, starting at `from`. */
  #readRun(from: number, to: number, maxBytes: number): Entry[] {
    const first = this.#index.at(from);
    if (first === undefined) return [];
    const locations: EntryLocation[] = [first];
    let end = first.offset + first.lengthBytes;
    for (let index = from + 1; index < to; index += 1) {
      const place = this.#index.at(index);
      if (place?.segment !== first.segment || place.offset < end) break;
      const isNear = place.offset - end <= MAX_READ_GAP_BYTES;
      if (!isNear || place.offset + place.lengthBytes - first.offset > maxBytes) break;
      locations.push(place);
      end = place.offset + place.lengthBytes;
    }
    const segment = this.#bySequence.get(first.segment);
    invariant(segment !== undefined, `segment ${first.segment} is not part of the log`);
    const bytes = Buffer.allocUnsafeSlow(end - first.offset);
    const length = segment.file.readSync(bytes, first.offset);
    const data = bytes.subarray(0, length);
    return locations.map((place, position) => {
      const record = readRecord(data, place.offset - first.offset);
      if (record === undefined || entryIndexAt(data, record.offset) !== from + position) {
        throw new LogCorrupt(segment.path, place.offset, `entry ${from + position} is not there`);
      }
      return entryOf(data, record);
    });
  }
}
