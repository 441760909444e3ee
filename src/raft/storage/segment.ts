// Log segment files: their names, their headers and the scan of their records.
import path from "node:path";
import { crc32c } from "node:zlib";
import type { OpenFile } from "./file-system.js";
import { putUint64, readRecord, readUint64, type RecordHeader } from "./record.js";

export const SEGMENT_HEADER_BYTES = 48;

const MAGIC = Buffer.from("RAFTLOG\n", "latin1");
const FORMAT_VERSION = 1;
const VERSION_OFFSET = 8;
const FLAGS_OFFSET = 12;
const SEQUENCE_OFFSET = 16;
const FIRST_INDEX_OFFSET = 24;
const TERM_BEFORE_OFFSET = 32;
const CRC_OFFSET = 44;
const FLAG_RESTARTS_LOG = 1;
const NAME_PATTERN = /^log-(\d{12})$/;

export interface SegmentHeader {
  /** Increases by 1 with each segment. */
  readonly sequence: number;
  /** No entry in this file has a lower index. */
  readonly firstIndex: number;
  /** Term of the entry at firstIndex - 1, or 0 if there is none. */
  readonly termBefore: number;
  /** Whether the log restarts here because a snapshot replaced all earlier segments. */
  readonly restartsLog: boolean;
}

export interface Segment extends SegmentHeader {
  readonly path: string;
  readonly file: OpenFile;
}

export function segmentPath(dir: string, sequence: number): string {
  return path.join(dir, `log-${String(sequence).padStart(12, "0")}`);
}

/** Parses a segment's file name. Undefined for any other name. */
export function sequenceOf(name: string): number | undefined {
  const digits = NAME_PATTERN.exec(name)?.[1];
  return digits === undefined ? undefined : Number(digits);
}

export function putSegmentHeader(into: Buffer, header: SegmentHeader): void {
  into.fill(0, 0, SEGMENT_HEADER_BYTES);
  MAGIC.copy(into);
  into.writeUInt32LE(FORMAT_VERSION, VERSION_OFFSET);
  into.writeUInt32LE(header.restartsLog ? FLAG_RESTARTS_LOG : 0, FLAGS_OFFSET);
  putUint64(into, SEQUENCE_OFFSET, header.sequence);
  putUint64(into, FIRST_INDEX_OFFSET, header.firstIndex);
  putUint64(into, TERM_BEFORE_OFFSET, header.termBefore);
  into.writeUInt32LE(crc32c(into.subarray(0, CRC_OFFSET)), CRC_OFFSET);
}

/** A "broken" header may be a torn write. A "foreign" header is intact but has an unsupported format. */
export type HeaderReadResult =
  | ({ readonly kind: "segment" } & SegmentHeader)
  | { readonly kind: "broken" | "foreign"; readonly reason: string };

export function readSegmentHeader(bytes: Buffer): HeaderReadResult {
  if (bytes.byteLength < SEGMENT_HEADER_BYTES) {
    return { kind: "broken", reason: "the header is truncated" };
  }
  if (crc32c(bytes.subarray(0, CRC_OFFSET)) !== bytes.readUInt32LE(CRC_OFFSET)) {
    return { kind: "broken", reason: "the header does not match its checksum" };
  }
  if (!bytes.subarray(0, MAGIC.byteLength).equals(MAGIC)) {
    return { kind: "foreign", reason: "not a segment of a log" };
  }
  const version = bytes.readUInt32LE(VERSION_OFFSET);
  if (version !== FORMAT_VERSION) {
    const reason = `format version ${version}, this program reads ${FORMAT_VERSION}`;
    return { kind: "foreign", reason };
  }
  return {
    kind: "segment",
    sequence: readUint64(bytes, SEQUENCE_OFFSET),
    firstIndex: readUint64(bytes, FIRST_INDEX_OFFSET),
    termBefore: readUint64(bytes, TERM_BEFORE_OFFSET),
    restartsLog: (bytes.readUInt32LE(FLAGS_OFFSET) & FLAG_RESTARTS_LOG) !== 0,
  };
}

export interface Scan {
  /** The records of complete batches, in order. */
  readonly records: readonly RecordHeader[];
  /** End offset of the last complete batch. Equals the file size if nothing follows it. */
  readonly end: number;
  /** Number of the next batch. */
  readonly nextBatch: number;
  /** Offset of the first invalid record, if any. */
  readonly invalidAt: number | undefined;
  /** Whether a later batch follows the invalid record, which proves that the record had been synced. */
  readonly hasDurableAfter: boolean;
}

/** Reads the records after a segment's header, up to the first invalid one. */
export function scanRecords(bytes: Buffer): Scan {
  const records: RecordHeader[] = [];
  let offset = SEGMENT_HEADER_BYTES;
  let lastComplete = { end: offset, records: 0, nextBatch: 0 };
  while (offset < bytes.byteLength) {
    const record = readRecord(bytes, offset);
    // A record with an unexpected batch number is invalid.
    if (record?.batch !== lastComplete.nextBatch) break;
    records.push(record);
    offset = record.end;
    if (record.isBatchEnd) {
      lastComplete = { end: offset, records: records.length, nextBatch: record.batch + 1 };
    }
  }
  const invalidAt = offset < bytes.byteLength ? offset : undefined;
  records.length = lastComplete.records;
  return {
    records,
    end: lastComplete.end,
    nextBatch: lastComplete.nextBatch,
    invalidAt,
    hasDurableAfter:
      invalidAt !== undefined && hasLaterBatch(bytes, invalidAt, lastComplete.nextBatch),
  };
}

/**
 * Distinguishes corruption from a torn write. A batch is written only after the previous one is synced, so an
 * invalid record in batch n followed by a record of batch n + 1 is corruption. Otherwise it is a torn write,
 * whose pages may have reached the disk in any order.
 */
function hasLaterBatch(bytes: Buffer, from: number, batch: number): boolean {
  for (let offset = from; offset < bytes.byteLength; offset += 1) {
    const record = readRecord(bytes, offset);
    if (record === undefined) continue;
    if (record.batch > batch) return true;
    offset = record.end - 1;
  }
  return false;
}

/** Whether the file has a batch after the first, which proves that its header had been synced. */
export function hasSecondBatch(bytes: Buffer): boolean {
  return hasLaterBatch(bytes, 0, 0);
}
