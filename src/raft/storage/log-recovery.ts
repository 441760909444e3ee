// Recovers the log on open. It reads every segment, truncates a torn last batch and rejects any other
// corruption.
import { type HardState, logIndex, term, type SnapshotMeta } from "../core/index.js";
import { EntryIndex } from "./entry-index.js";
import { LogCorrupt, StateLost } from "./errors.js";
import { type FileSystem, readEntireFile, writeEntireFile } from "./file-system.js";
import {
  entryIndexAt,
  entryTermAt,
  hardStateOf,
  hardStateRecordBytes,
  putHardState,
} from "./record.js";
import {
  hasSecondBatch,
  putSegmentHeader,
  readSegmentHeader,
  type Scan,
  scanRecords,
  type Segment,
  SEGMENT_HEADER_BYTES,
  type SegmentHeader,
  segmentPath,
  sequenceOf,
} from "./segment.js";
import { type RecoveredLog, SegmentedLog, type StorageContext } from "./segmented-log.js";

export const NO_HARD_STATE: HardState = { term: term(0), vote: undefined, commit: logIndex(0) };

interface ScannedSegment {
  readonly path: string;
  readonly header: SegmentHeader;
  readonly bytes: Buffer;
  readonly scan: Scan;
}

interface Replay {
  readonly index: EntryIndex;
  readonly headers: SegmentHeader[];
  hardState: HardState;
  /** Set if entries are missing between the snapshot and the first live segment. */
  gap: LogCorrupt | undefined;
  /** For the last segment: the end of its last complete batch, its file size and the next batch number. */
  tail: { readonly end: number; readonly sizeBytes: number; readonly nextBatch: number };
}

const NEW_LOG_BYTES = SEGMENT_HEADER_BYTES + hardStateRecordBytes(NO_HARD_STATE);
const FIRST_SEQUENCE = 1;

/** Durably creates the first segment of a new log. */
export async function createLog(files: FileSystem, dir: string): Promise<void> {
  const header = { sequence: FIRST_SEQUENCE, firstIndex: 1, termBefore: 0, restartsLog: true };
  const bytes = Buffer.alloc(NEW_LOG_BYTES);
  putSegmentHeader(bytes, header);
  putHardState(bytes, SEGMENT_HEADER_BYTES, NO_HARD_STATE, 0, true);
  await writeEntireFile(files, segmentPath(dir, header.sequence), bytes);
  await files.syncDirectory(dir);
}

/** Whether the log is missing or has never been appended to. */
export async function isLogUnused(files: FileSystem, dir: string): Promise<boolean> {
  const sequences = await listSegments(files, dir);
  if (sequences.length === 0) return true;
  if (sequences.length > 1 || sequences[0] !== FIRST_SEQUENCE) return false;
  const file = await files.open(segmentPath(dir, FIRST_SEQUENCE), "read");
  await file.close();
  return file.sizeBytes <= NEW_LOG_BYTES;
}

/** Returns the sequence numbers of the segments in a directory, in order. */
async function listSegments(files: FileSystem, dir: string): Promise<readonly number[]> {
  const sequences = (await files.list(dir)).flatMap((name) => sequenceOf(name) ?? []);
  return sequences.sort((a, b) => a - b);
}

/** @throws StateLost, LogCorrupt */
export async function openLog(
  context: StorageContext,
  snapshot: SnapshotMeta | undefined,
): Promise<SegmentedLog> {
  const { files, dir } = context;
  const log = new SegmentedLog(context, await recoverLog(files, dir, snapshot?.index ?? 0));
  // The server crashed after it installed a snapshot but before it reset the log (figure 5.3, rules 6 to 8).
  if (snapshot !== undefined && log.index.term(snapshot.index) !== snapshot.term) {
    try {
      await log.reset(snapshot.index, snapshot.term);
    } catch (error) {
      await log.close();
      throw error;
    }
  }
  return log;
}

/**
 * Recovers the log. A snapshot covers its entries up to `snapshotIndex`.
 * @throws StateLost, LogCorrupt
 */
async function recoverLog(
  files: FileSystem,
  dir: string,
  snapshotIndex: number,
): Promise<RecoveredLog> {
  const sequences = await listSegments(files, dir);
  const replay: Replay = {
    index: new EntryIndex(),
    headers: [],
    hardState: NO_HARD_STATE,
    gap: undefined,
    tail: { end: 0, sizeBytes: 0, nextBatch: 0 },
  };
  const allocate = reusedBuffer();
  for (const [position, sequence] of sequences.entries()) {
    const path = segmentPath(dir, sequence);
    const bytes = await readEntireFile(files, path, allocate);
    const scanned = scanSegment(path, bytes, position === sequences.length - 1);
    if (scanned === undefined) {
      // Nothing in this segment was acknowledged, so it is safe to remove.
      await files.remove(path);
      await files.syncDirectory(dir);
    } else {
      replaySegment(replay, scanned, sequence, snapshotIndex);
    }
  }
  const { index, hardState, headers, tail } = replay;
  const last = headers.at(-1);
  if (last === undefined) throw new StateLost(dir, "the files of the log (log-*) are missing");
  if (replay.gap !== undefined) throw replay.gap;
  if (hardState.commit > Math.max(index.lastIndex, snapshotIndex)) {
    const reason = `the log ends at ${index.lastIndex}, but ${hardState.commit} was committed`;
    throw new LogCorrupt(segmentPath(dir, last.sequence), tail.end, reason);
  }
  const segments = await openSegments(files, dir, replay);
  return { segments, index, hardState, end: tail.end, nextBatch: tail.nextBatch };
}

/** Returns the same memory each time. A new buffer per segment costs more than reading and verifying it. */
function reusedBuffer(): (sizeBytes: number) => Buffer {
  let buffer = Buffer.alloc(0);
  return (sizeBytes) => {
    if (buffer.byteLength < sizeBytes) buffer = Buffer.allocUnsafeSlow(sizeBytes);
    return buffer.subarray(0, sizeBytes);
  };
}

/**
 * Returns undefined if the last segment has no complete batch, which means that the server crashed while
 * creating it.
 */
function scanSegment(path: string, bytes: Buffer, isLast: boolean): ScannedSegment | undefined {
  const header = readSegmentHeader(bytes);
  if (header.kind !== "segment") {
    if (isLast && header.kind === "broken" && !hasSecondBatch(bytes)) return undefined;
    throw new LogCorrupt(path, 0, header.reason);
  }
  const scan = scanRecords(bytes);
  const { invalidAt, hasDurableAfter, end } = scan;
  if (invalidAt !== undefined && (!isLast || hasDurableAfter)) {
    throw new LogCorrupt(path, invalidAt, "a record does not match its checksum");
  }
  const isTruncated = end < bytes.byteLength || scan.nextBatch === 0;
  if (!isLast && isTruncated) throw new LogCorrupt(path, end, "the file is truncated");
  return scan.nextBatch === 0 ? undefined : { path, header, bytes, scan };
}

function replaySegment(
  replay: Replay,
  { path, header, bytes, scan }: ScannedSegment,
  sequence: number,
  snapshotIndex: number,
): void {
  const { index, headers } = replay;
  if (header.sequence !== sequence) {
    throw new LogCorrupt(path, 0, `this is the file of segment ${header.sequence}, renamed`);
  }
  const previousSequence = headers.at(-1)?.sequence;
  if (previousSequence !== undefined && sequence !== previousSequence + 1) {
    throw new LogCorrupt(path, 0, `segment ${previousSequence + 1} before it is missing`);
  }
  // Earlier segments are obsolete. A snapshot or this segment's first entries replaced them.
  const restartsLog = header.restartsLog || header.firstIndex < index.firstIndex;
  if (previousSequence === undefined || restartsLog) {
    // Not yet an error. If a later segment restarts the log, this one is only left over from a crash.
    const isGap = header.firstIndex > snapshotIndex + 1;
    const missing = `entries ${snapshotIndex + 1} to ${header.firstIndex - 1} are missing`;
    replay.gap = isGap ? new LogCorrupt(path, 0, missing) : undefined;
    index.reset(header.firstIndex, header.termBefore);
  } else if (index.term(header.firstIndex - 1) !== header.termBefore) {
    throw new LogCorrupt(path, 0, "it does not continue the segment before it");
  }
  for (const record of scan.records) {
    if (record.isHardState) {
      replay.hardState = hardStateOf(bytes, record);
      continue;
    }
    const entryIndex = entryIndexAt(bytes, record.offset);
    if (
      entryIndex < header.firstIndex ||
      entryIndex < index.firstIndex ||
      entryIndex > index.lastIndex + 1
    ) {
      throw new LogCorrupt(path, record.offset, `entry ${entryIndex} does not continue the log`);
    }
    const length = record.end - record.offset;
    index.put(entryIndex, entryTermAt(bytes, record.offset), sequence, record.offset, length);
  }
  headers.push(header);
  replay.tail = { end: scan.end, sizeBytes: bytes.byteLength, nextBatch: scan.nextBatch };
}

/** Only the last segment is writable. Its torn tail, if any, is truncated. */
async function openSegments(
  files: FileSystem,
  dir: string,
  { headers, tail }: Replay,
): Promise<Segment[]> {
  const segments: Segment[] = [];
  try {
    for (const [position, header] of headers.entries()) {
      const path = segmentPath(dir, header.sequence);
      const file = await files.open(path, position === headers.length - 1 ? "edit" : "read");
      segments.push({ ...header, path, file });
    }
    const last = segments.at(-1)?.file;
    if (tail.end < tail.sizeBytes && last !== undefined) {
      await last.truncate(tail.end);
      await last.sync();
    }
  } catch (error) {
    for (const { file } of segments) await file.close();
    throw error;
  }
  return segments;
}
