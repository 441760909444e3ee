// The queue's snapshot format: length-prefixed frames, read and written as a stream.
import { MeteredReader } from "../../contract/input/metered-reader.js";
import {
  type SnapshotEntries,
  SnapshotFrame,
  type SnapshotHeader,
  type SnapshotKey,
  type SnapshotTask,
} from "../../gen/mesh/v1/snapshot.js";
import type { CommittedEntry } from "./committed-entry.js";
import { decodeBatch } from "./entry-codec.js";
import { RETIRED_TABLES } from "../old-formats/snapshots.js";
import { VersionTooNew } from "./mesh-version.js";
import type { ReplicatedTable } from "./replicated-tables.js";
import { OLDEST_STATE_LAYOUT } from "../old-formats/snapshots.js";

/** The format of the snapshots that nodes take. */
export const SNAPSHOT_FORMAT = 1;
/** The format of a snapshot that a recovery wrote, which ends with log entries. */
export const RECOVERED_FORMAT = 2;

/**
 * The layout version of a task's state, which a snapshot holds as Redis stores it
 * (redis/records/state-layout.ts). Increment it with every layout change, here and in
 * redis/scripts/lib/applied.lua.
 */
export const STATE_LAYOUT = 4;

const LENGTH_BYTES = 4;
/** A chunk of a dump is about 1 MiB, plus one task with its data, result and steps. */
const MAX_FRAME_BYTES = 256 * 1024 * 1024;
/** Records of a table share a frame up to this size. */
const TABLE_FRAME_BYTES = 256 * 1024;

export type SnapshotContent = NonNullable<SnapshotFrame["content"]>;

/** The snapshot is incomplete, or this version cannot read it. */
export class SnapshotUnreadable extends Error {
  override readonly name = "SnapshotUnreadable";
}

/** Encodes a frame with its length prefix. */
export function encodeFrame(content: SnapshotContent): Uint8Array {
  const body = SnapshotFrame.encode({ content });
  const frame = Buffer.allocUnsafe(LENGTH_BYTES + body.length);
  frame.writeUInt32BE(body.length);
  body.finishInto(frame, LENGTH_BYTES);
  return frame;
}

/** Splits a table into frames of limited size. */
export function* tableFrames(name: string, records: Iterable<Uint8Array>): Generator<Uint8Array> {
  let batch: Buffer[] = [];
  let bytes = 0;
  const frame = (): Uint8Array => encodeFrame({ $case: "table", value: { name, records: batch } });
  for (const record of records) {
    batch.push(Buffer.from(record));
    bytes += record.length;
    if (bytes < TABLE_FRAME_BYTES) continue;
    yield frame();
    batch = [];
    bytes = 0;
  }
  if (batch.length > 0) yield frame();
}

/**
 * Reads the frames of a snapshot. The first must be a header that this version supports.
 * @throws SnapshotUnreadable, and what `chunks` throws
 */
export async function* readFrames(
  chunks: AsyncIterable<Uint8Array>,
): AsyncGenerator<SnapshotContent, void, void> {
  let isFirst = true;
  for await (const body of frameBodies(chunks)) {
    const { content } = decodeFrame(body);
    if (content === undefined) throw new SnapshotUnreadable("a frame of an unknown kind");
    if (isFirst) checkHeader(content);
    else if (content.$case === "header") throw new SnapshotUnreadable("it has a second header");
    isFirst = false;
    yield content;
  }
}

/** Yields the tasks and keys of a snapshot, and checks their counts against the end frame. */
export async function* redisContent(
  frames: AsyncIterable<SnapshotContent>,
): AsyncGenerator<
  | { readonly kind: "tasks"; readonly tasks: readonly SnapshotTask[] }
  | { readonly kind: "keys"; readonly keys: readonly SnapshotKey[] },
  void,
  void
> {
  let tasks = 0;
  let keys = 0;
  for await (const { $case, value } of frames) {
    switch ($case) {
      case "header":
      case "table":
        break;
      case "tasks":
        tasks += value.tasks.length;
        yield { kind: "tasks", tasks: value.tasks };
        break;
      case "entries":
        throw new SnapshotUnreadable("it has log entries before its end marker");
      case "keys":
        keys += value.keys.length;
        yield { kind: "keys", keys: value.keys };
        break;
      case "end":
        if (value.tasks === tasks && value.keys === keys) return;
        throw new SnapshotUnreadable(
          `it holds ${tasks} tasks and ${keys} keys, not ${value.tasks} and ${value.keys}`,
        );
    }
  }
  throw new SnapshotUnreadable("it has no end");
}

/**
 * Like `redisContent`, but yields nothing for a recovered snapshot. Its tasks are older than its index, and the
 * entries that follow them may have finished any of them.
 */
export async function* currentContent(
  frames: AsyncGenerator<SnapshotContent, void, void>,
): ReturnType<typeof redisContent> {
  const { value: first } = await frames.next();
  if (first?.$case === "header" && first.value.format === RECOVERED_FORMAT) await frames.return();
  else yield* redisContent(frames);
}

/** The entries of a frame. A snapshot keeps no terms, so they all get `term`. */
export function entriesOf(
  { firstIndex, batches }: SnapshotEntries,
  term: number,
): CommittedEntry[] {
  return batches.map((data, offset) => ({
    index: firstIndex + offset,
    term,
    batch: data.length === 0 ? undefined : decodeBatch(data),
  }));
}

function checkHeader(content: SnapshotContent): asserts content is HeaderContent {
  if (content.$case !== "header") throw new SnapshotUnreadable("it does not begin with a header");
  const { format, stateLayout } = content.value;
  if (format > RECOVERED_FORMAT || stateLayout > STATE_LAYOUT) {
    throw new VersionTooNew("the snapshot", undefined);
  }
  if (format < SNAPSHOT_FORMAT || stateLayout < OLDEST_STATE_LAYOUT) {
    throw new SnapshotUnreadable(
      `it has format ${format} and layout ${stateLayout}; this version reads formats ${SNAPSHOT_FORMAT} to ` +
        `${RECOVERED_FORMAT} and layouts ${OLDEST_STATE_LAYOUT} to ${STATE_LAYOUT}`,
    );
  }
}

type HeaderContent = { readonly $case: "header"; readonly value: SnapshotHeader };

function decodeFrame(body: Buffer): SnapshotFrame {
  try {
    return SnapshotFrame.decode(new MeteredReader(body));
  } catch (cause) {
    const reason = cause instanceof Error ? cause.message : "it is malformed";
    throw new SnapshotUnreadable(`a frame cannot be read: ${reason}`, { cause });
  }
}

/** Reassembles length-prefixed frame bodies from chunks of any size. */
async function* frameBodies(chunks: AsyncIterable<Uint8Array>): AsyncGenerator<Buffer, void, void> {
  let parts: Uint8Array[] = [];
  let bufferedBytes = 0;
  let neededBytes = LENGTH_BYTES;
  for await (const chunk of chunks) {
    parts.push(chunk);
    bufferedBytes += chunk.length;
    if (bufferedBytes < neededBytes) continue;
    let bytes = Buffer.concat(parts);
    while (bytes.length >= LENGTH_BYTES) {
      const length = bytes.readUInt32BE();
      if (length > MAX_FRAME_BYTES) throw new SnapshotUnreadable(`a frame of ${length} bytes`);
      neededBytes = LENGTH_BYTES + length;
      if (bytes.length < neededBytes) break;
      yield bytes.subarray(LENGTH_BYTES, neededBytes);
      bytes = bytes.subarray(neededBytes);
      neededBytes = LENGTH_BYTES;
    }
    parts = [bytes];
    bufferedBytes = bytes.length;
  }
  if (bufferedBytes > 0) throw new SnapshotUnreadable("it ends within a frame");
}

// All tables are decoded before any is replaced, so that a rejected snapshot leaves the state unchanged.

export interface SnapshotTables {
  readonly header: SnapshotHeader;
  /** Replaces the contents of all tables. */
  readonly restore: () => void;
}

/**
 * Reads the tables and stops at the tasks, which are for Redis.
 * @throws SnapshotUnreadable, VersionTooNew, and what `content` throws
 */
export async function readTables(
  content: AsyncIterable<Uint8Array>,
  tables: readonly ReplicatedTable[],
): Promise<SnapshotTables> {
  const records = new Map<string, Uint8Array[]>(tables.map(({ name }) => [name, []]));
  let header: SnapshotHeader | undefined;
  for await (const { $case, value } of readFrames(content)) {
    if ($case === "header") {
      header = value;
    } else if ($case === "table") {
      if (RETIRED_TABLES.includes(value.name)) continue;
      const tableRecords = records.get(value.name);
      if (tableRecords === undefined) {
        throw new VersionTooNew(`the table ${value.name} of the snapshot`, undefined);
      }
      for (const record of value.records) tableRecords.push(record);
    } else if (header !== undefined) {
      const restores = tables.map((table) => readTable(table, records.get(table.name) ?? []));
      return { header, restore: () => restores.forEach((restore) => restore()) };
    }
  }
  throw new SnapshotUnreadable(header === undefined ? "it is empty" : "it ends within its tables");
}

function readTable({ name, read }: ReplicatedTable, records: readonly Uint8Array[]): () => void {
  try {
    return read(records);
  } catch (cause) {
    if (cause instanceof VersionTooNew) throw cause;
    throw new SnapshotUnreadable(`its table ${name} cannot be read`, { cause });
  }
}
