// Reads the event stream in pages and detects gaps in it.
import type { TaskStatus } from "../../gen/mesh/v1/task.js";
import { parseApplied } from "./apply/applied-value.js";
import {
  decodeEventRecord,
  continuesFrom,
  isBefore,
  oldestIndex,
  recordIdAt,
  type EventPosition,
  type EventRecord,
  type TaskChange,
} from "./records/event-record.js";
import { decryptMessage, decryptNotice, decryptResult } from "../../security/encryption/decrypt.js";
import type { Keyring } from "../../security/encryption/keyring.js";
import { callRedis } from "./errors.js";
import { Keyspace, pairsOf } from "./keyspace.js";

/** Maximum records per read. */
export const MAX_RECORDS_PER_READ = 64;
/** A position inside an entry is read with the preceding record, which proves that nothing is missing. */
export const MIN_RECORDS_PER_READ = 2;

/** Thrown if the requested events are no longer in the stream. */
export class EventsGone extends Error {
  override readonly name = "EventsGone";
  /** Index of the oldest entry from which the stream is complete. */
  readonly oldestIndex: number;
  /** The index that follows the newest event. */
  readonly endIndex: number;

  constructor(requestedIndex: number, oldest: number, lastIndex: number) {
    super(
      `changes from entry ${requestedIndex} are no longer retained; the oldest available is ${oldest}`,
    );
    this.oldestIndex = oldest;
    this.endIndex = Math.max(oldest, lastIndex + 1);
  }
}

export class EventReader extends Keyspace {
  /**
   * Reads up to `maxRecords` records from `from` onward, oldest first. The first may start before `from`. Empty
   * if there is nothing new.
   * @param maxRecords from MIN_RECORDS_PER_READ to MAX_RECORDS_PER_READ
   * @throws EventsGone if events from `from` onward are missing
   * @throws RedisUnavailable
   */
  async read(
    from: EventPosition,
    maxRecords = MAX_RECORDS_PER_READ,
  ): Promise<readonly EventRecord[]> {
    try {
      return await this.#readOnce(from, maxRecords);
    } catch (error) {
      // A wipe between the two reads causes the same error, so retry once to be sure.
      if (error instanceof EventsGone) return this.#readOnce(from, maxRecords);
      throw error;
    }
  }

  /**
   * The status that the entry at `index` gave a task. Undefined if that entry did not change the task or its
   * events are no longer retained.
   * @throws RedisUnavailable
   */
  async statusAt(index: number, id: string): Promise<TaskStatus | undefined> {
    const rows = await callRedis(() =>
      this.redis.xrangeBuffer(this.keys.events, index, index, "COUNT", MAX_RECORDS_PER_READ),
    );
    const changes = rows.flatMap((row) => toRecord(row, this.keyring).changes);
    return changes.findLast((change) => change.id === id)?.status;
  }

  /**
   * Reads the result that a change refers to. Once the events no longer retain it, it is that of the task, unless the
   * task has been removed.
   * @throws RedisUnavailable
   */
  async largeResultOf({ index, position, details }: TaskChange): Promise<string | undefined> {
    const [id, taskId] = [`${index}-${position}`, details?.taskId ?? ""];
    const [row] = await callRedis(() => this.redis.xrangeBuffer(this.keys.eventResults, id, id));
    const stored =
      row?.[1][1] ?? (await callRedis(() => this.redis.getBuffer(this.keys.result(taskId))));
    return stored === null ? undefined : decryptResult(taskId, stored.toString(), this.keyring);
  }

  /** Index of the last entry that changed a task, as far as Redis has applied the log. */
  async lastIndex(): Promise<number> {
    const value = await callRedis(() => this.redis.get(this.keys.applied));
    const { index, lastEvent } = parseApplied(value);
    return lastEvent ?? index;
  }

  /**
   * Index of the oldest entry from which the stream is complete, or of the next entry if the stream is empty.
   * @throws RedisUnavailable
   */
  async oldestIndex(): Promise<number> {
    const lastIndex = await this.lastIndex();
    const [row] = await callRedis(() =>
      this.redis.xrangeBuffer(this.keys.events, "-", "+", "COUNT", 1),
    );
    return row === undefined ? lastIndex + 1 : oldestIndex(toRecord(row, this.keyring));
  }

  async #readOnce(from: EventPosition, maxRecords: number): Promise<readonly EventRecord[]> {
    // Read this first, so that the records are guaranteed to include that entry.
    const lastIndex = await this.lastIndex();
    const rows = await callRedis(() =>
      this.redis.xrangeBuffer(this.keys.events, recordIdAt(from), "+", "COUNT", maxRecords),
    );
    const records = rows.map((row) => toRecord(row, this.keyring));
    const [first] = records;
    if (first === undefined) {
      if (lastIndex >= from.index) throw new EventsGone(from.index, lastIndex + 1, lastIndex);
      return [];
    }
    if (!continuesFrom(first, from))
      throw new EventsGone(from.index, oldestIndex(first), lastIndex);
    return contiguousPrefix(records).filter(({ next }) => isBefore(from, next));
  }
}

/**
 * Returns the records up to the first gap. A gap appears if Redis lost writes and was restored from a snapshot.
 * The next read reports it.
 */
function contiguousPrefix(records: readonly EventRecord[]): readonly EventRecord[] {
  const end = records.findIndex((record, position) => {
    const previous = records[position - 1];
    return previous !== undefined && !continuesFrom(record, previous.next);
  });
  return end < 0 ? records : records.slice(0, end);
}

/** Whether the result is missing from the change, and must be read with `largeResultOf`. See events.lua. */
export function hasLargeResult({ details }: TaskChange): boolean {
  return details?.result === "";
}

/** Decodes a row of XRANGE or XREAD. */
export function toRecord([id, fields]: [Buffer, Buffer[]], keyring: Keyring): EventRecord {
  const named = (name: string): Buffer | undefined =>
    pairsOf(fields).find(([field]) => field.toString() === name)?.[1];
  const [value, attempts, details] = [fields[1], named("a"), named("d")];
  if (value === undefined) throw new Error("an event stream record has no value");
  const record = decodeEventRecord(id.toString(), value, attempts, details);
  if (
    (attempts ?? details) === undefined &&
    record.changes.every(({ notice }) => notice === undefined)
  )
    return record;
  return { ...record, changes: record.changes.map((change) => decryptChange(change, keyring)) };
}

function decryptChange(change: TaskChange, keyring: Keyring): TaskChange {
  const { id, queue, ended, notice, details } = change;
  if (details?.result) details.result = decryptResult(details.taskId, details.result, keyring);
  if (notice !== undefined) return { ...change, notice: decryptNotice(queue, notice, keyring) };
  if (ended === undefined) return change;
  return { ...change, ended: { ...ended, error: decryptMessage(id, ended.error, keyring) } };
}
