// Encodes and validates the log's on-disk records. All integers are little-endian. By byte offset:
//
// - 0: u32 CRC-32C of the rest of the record
// - 4: u32 length of the body
// - 8: u32 batch number within the file (a batch is written with one sync)
// - 12: u8 kind
// - 13: u8 flags (1 on the last record of a batch)
// - 14: u16 marker
// - 16: body
//
// An entry's body is its index (u64), term (u64) and data. A hard state's body is the term (u64), the commit
// index (u64), whether there is a vote (u8) and the vote (UTF-8).
import { crc32c } from "node:zlib";
import type { Entry, EntryKind, HardState } from "../core/index.js";
import { logIndex, nodeId, term } from "../core/index.js";

const RECORD_HEADER_BYTES = 16;
const ENTRY_HEADER_BYTES = 16;
const HARD_STATE_HEADER_BYTES = 17;

const LENGTH_OFFSET = 4;
const BATCH_OFFSET = 8;
const KIND_OFFSET = 12;
const FLAGS_OFFSET = 13;
const MARKER_OFFSET = 14;
/** Makes it cheap to search for the next record after a damaged one. */
const MARKER = 0x7a52;
const FLAG_BATCH_END = 1;
const TWO_TO_32 = 0x1_0000_0000;

const HARD_STATE = 1;
const KINDS = { command: 2, noop: 3, membership: 4 } as const satisfies Record<EntryKind, number>;
const ENTRY_KINDS: ReadonlyMap<number, EntryKind> = new Map([
  [KINDS.command, "command"],
  [KINDS.noop, "noop"],
  [KINDS.membership, "membership"],
]);

/** A record with a valid checksum. */
export interface RecordHeader {
  readonly offset: number;
  /** Offset of the next record. */
  readonly end: number;
  readonly batch: number;
  readonly isHardState: boolean;
  readonly isBatchEnd: boolean;
}

/** One write within a batch. Its entries replace any existing ones from the first entry's index onward. */
export interface LogRecords {
  readonly hardState: HardState | undefined;
  readonly entries: readonly Entry[];
}

export function entryRecordBytes(dataBytes: number): number {
  return RECORD_HEADER_BYTES + ENTRY_HEADER_BYTES + dataBytes;
}

export function hardStateRecordBytes(state: HardState): number {
  return RECORD_HEADER_BYTES + HARD_STATE_HEADER_BYTES + Buffer.byteLength(state.vote ?? "");
}

/** The total size of the writes on disk. */
export function sizeOf(writes: readonly LogRecords[]): number {
  let size = 0;
  for (const { hardState, entries } of writes) {
    if (hardState !== undefined) size += hardStateRecordBytes(hardState);
    for (const entry of entries) size += entryRecordBytes(entry.data.byteLength);
  }
  return size;
}

/** Writes an entry record at `offset` and returns its end offset. */
export function putEntry(
  into: Buffer,
  offset: number,
  entry: Entry,
  batch: number,
  isBatchEnd: boolean,
): number {
  const bodyOffset = offset + RECORD_HEADER_BYTES;
  putUint64(into, bodyOffset, entry.index);
  putUint64(into, bodyOffset + 8, entry.term);
  into.set(entry.data, bodyOffset + ENTRY_HEADER_BYTES);
  const end = bodyOffset + ENTRY_HEADER_BYTES + entry.data.byteLength;
  putRecordHeader(into, offset, end, batch, KINDS[entry.kind], isBatchEnd);
  return end;
}

/** Writes a hard state record at `offset` and returns its end offset. */
export function putHardState(
  into: Buffer,
  offset: number,
  state: HardState,
  batch: number,
  isBatchEnd: boolean,
): number {
  const bodyOffset = offset + RECORD_HEADER_BYTES;
  putUint64(into, bodyOffset, state.term);
  putUint64(into, bodyOffset + 8, state.commit);
  into.writeUInt8(state.vote === undefined ? 0 : 1, bodyOffset + 16);
  const voteOffset = bodyOffset + HARD_STATE_HEADER_BYTES;
  const end = voteOffset + into.write(state.vote ?? "", voteOffset, "utf8");
  putRecordHeader(into, offset, end, batch, HARD_STATE, isBatchEnd);
  return end;
}

function putRecordHeader(
  into: Buffer,
  offset: number,
  end: number,
  batch: number,
  kind: number,
  isBatchEnd: boolean,
): void {
  into.writeUInt32LE(end - offset - RECORD_HEADER_BYTES, offset + LENGTH_OFFSET);
  into.writeUInt32LE(batch, offset + BATCH_OFFSET);
  into.writeUInt8(kind, offset + KIND_OFFSET);
  into.writeUInt8(isBatchEnd ? FLAG_BATCH_END : 0, offset + FLAGS_OFFSET);
  into.writeUInt16LE(MARKER, offset + MARKER_OFFSET);
  into.writeUInt32LE(crc32c(into.subarray(offset + LENGTH_OFFSET, end)), offset);
}

/** Reads the record at `offset`. Undefined if it is incomplete or invalid. */
export function readRecord(bytes: Buffer, offset: number): RecordHeader | undefined {
  const bodyOffset = offset + RECORD_HEADER_BYTES;
  if (bodyOffset > bytes.byteLength) return undefined;
  if (bytes.readUInt16LE(offset + MARKER_OFFSET) !== MARKER) return undefined;
  const end = bodyOffset + bytes.readUInt32LE(offset + LENGTH_OFFSET);
  if (end > bytes.byteLength) return undefined;
  const kind = bytes.readUInt8(offset + KIND_OFFSET);
  const isHardState = kind === HARD_STATE;
  if (!isHardState && !ENTRY_KINDS.has(kind)) return undefined;
  if (end - bodyOffset < (isHardState ? HARD_STATE_HEADER_BYTES : ENTRY_HEADER_BYTES))
    return undefined;
  if (crc32c(bytes.subarray(offset + LENGTH_OFFSET, end)) !== bytes.readUInt32LE(offset))
    return undefined;
  const isBatchEnd = (bytes.readUInt8(offset + FLAGS_OFFSET) & FLAG_BATCH_END) !== 0;
  return { offset, end, batch: bytes.readUInt32LE(offset + BATCH_OFFSET), isHardState, isBatchEnd };
}

/** Reads the entry's index from a validated record. */
export function entryIndexAt(bytes: Buffer, offset: number): number {
  return readUint64(bytes, offset + RECORD_HEADER_BYTES);
}

export function entryTermAt(bytes: Buffer, offset: number): number {
  return readUint64(bytes, offset + RECORD_HEADER_BYTES + 8);
}

/** Decodes the entry in a validated record. Its data shares memory with `bytes`. */
export function entryOf(bytes: Buffer, { offset, end }: RecordHeader): Entry {
  return {
    index: logIndex(entryIndexAt(bytes, offset)),
    term: term(entryTermAt(bytes, offset)),
    kind: ENTRY_KINDS.get(bytes.readUInt8(offset + KIND_OFFSET)) ?? "command",
    data: bytes.subarray(offset + RECORD_HEADER_BYTES + ENTRY_HEADER_BYTES, end),
  };
}

export function hardStateOf(bytes: Buffer, { offset, end }: RecordHeader): HardState {
  const bodyOffset = offset + RECORD_HEADER_BYTES;
  const vote = nodeId(bytes.toString("utf8", bodyOffset + HARD_STATE_HEADER_BYTES, end));
  return {
    term: term(readUint64(bytes, bodyOffset)),
    vote: bytes.readUInt8(bodyOffset + 16) === 0 ? undefined : vote,
    commit: logIndex(readUint64(bytes, bodyOffset + 8)),
  };
}

export function putUint64(into: Buffer, offset: number, value: number): void {
  into.writeUInt32LE(value % TWO_TO_32, offset);
  into.writeUInt32LE(Math.floor(value / TWO_TO_32), offset + 4);
}

export function readUint64(bytes: Buffer, offset: number): number {
  return bytes.readUInt32LE(offset) + bytes.readUInt32LE(offset + 4) * TWO_TO_32;
}
