// Decodes the event stream. Each record holds up to 128 changes from one log entry. scripts/lib/events.lua
// writes it.
import { TaskStatus } from "../../../gen/mesh/v1/task.js";
import type { EndedAttempt, WatchTasksResponse } from "../../../gen/mesh/v1/task_service.js";
import { parseLaneName } from "../keys.js";
import { asArray, asNumber, asText, type Packed, readPacked } from "./message-pack.js";
import { storedOutcome, storedStatus } from "./state-layout.js";
import { DETAILS, ENDED_ATTEMPTS, EVENT_RECORD, EVENT_RUN } from "./layouts.js";

/** An entry with more changes continues in the next record. */
export const MAX_CHANGES_PER_RECORD = 128;

const NO_CHANGES: WatchTasksResponse[] = [];
const NO_ENDED_ATTEMPTS: ReadonlyMap<number, EndedAttempt> = new Map();

/** A position in the event stream, just before change `position` of the entry at `index`. */
export interface EventPosition {
  readonly index: number;
  /** 0 for the first change of the entry. */
  readonly position: number;
}

/** A task's state after one change, as sent to clients. All watchers share it, so it must not be mutated. */
export type TaskChange = WatchTasksResponse;

export interface EventRecord {
  readonly index: number;
  /** Position of its first change in the entry. */
  readonly position: number;
  /** Index of the last entry before this one that changed a task. */
  readonly previousIndex: number;
  readonly changes: readonly TaskChange[];
  /** The position after this record. */
  readonly next: EventPosition;
}

/**
 * Decodes a stream record.
 * @param attempts the record's ended attempts, if any
 * @param details the details of its changes, if any
 * @throws if the record is malformed
 */
export function decodeEventRecord(
  id: string,
  bytes: Buffer,
  attempts?: Buffer,
  details?: Buffer,
): EventRecord {
  const { index, position } = parseRecordId(id);
  const fields = asArray(readPacked(bytes));
  const runs = fields.slice(EVENT_RECORD.LENGTH);
  const atMs = asNumber(fields[EVENT_RECORD.AT_MS]);
  const endedByPosition = endedAttempts(attempts);
  const changes: TaskChange[] = [];
  for (let n = 0; n < runs.length; n += EVENT_RUN.LENGTH) {
    const status = storedStatus(asNumber(runs[n + EVENT_RUN.STATUS]));
    const attempt = asNumber(runs[n + EVENT_RUN.ATTEMPTS]);
    const workerId = asText(runs[n + EVENT_RUN.WORKER]);
    const { queue } = parseLaneName(asText(runs[n + EVENT_RUN.LANE]));
    const type = asText(runs[n + EVENT_RUN.TYPE]);
    for (const packed of asArray(runs[n + EVENT_RUN.IDS])) {
      const changePosition = position + changes.length;
      const ended = endedByPosition.get(changes.length);
      const shared = { status, attempt, workerId, queue, type, atMs, ended, changes: NO_CHANGES };
      const text = asText(packed);
      changes.push(
        status === TaskStatus.UNSPECIFIED
          ? { index, position: changePosition, id: "", ...shared, notice: text }
          : { index, position: changePosition, id: text, ...shared },
      );
    }
  }
  if (details !== undefined) addDetails(changes, asArray(readPacked(details)));
  const next =
    fields[EVENT_RECORD.IS_LAST] === true
      ? { index: index + 1, position: 0 }
      : { index, position: position + changes.length };
  return { index, position, previousIndex: asNumber(fields[EVENT_RECORD.PREVIOUS]), changes, next };
}

function addDetails(changes: readonly TaskChange[], list: readonly Packed[]): void {
  for (let n = 0; n < list.length; n += 2) {
    const change = changes[asNumber(list[n])];
    const fields = asArray(list[n + 1]);
    const result = fields[DETAILS.RESULT];
    const taskId = fields[DETAILS.TASK];
    if (change === undefined) continue;
    change.details = {
      externalId: asText(fields[DETAILS.EXTERNAL_ID]),
      number: asNumber(fields[DETAILS.NUMBER] ?? 0),
      previous: asNumber(fields[DETAILS.PREVIOUS] ?? 0),
      runAtMs: asNumber(fields[DETAILS.RUN_AT] ?? 0),
      result: result === undefined ? undefined : asText(result),
      taskId: taskId === undefined ? "" : asText(taskId),
    };
  }
}

/** Decodes ended attempts, keyed by the change's position in its record. */
function endedAttempts(bytes: Buffer | undefined): ReadonlyMap<number, EndedAttempt> {
  if (bytes === undefined) return NO_ENDED_ATTEMPTS;
  const endedByPosition = new Map<number, EndedAttempt>();
  const groups = asArray(readPacked(bytes));
  for (let n = 0; n < groups.length; n += ENDED_ATTEMPTS.LENGTH) {
    const outcome = storedOutcome(asNumber(groups[n + ENDED_ATTEMPTS.OUTCOME]));
    const error = asText(groups[n + ENDED_ATTEMPTS.ERROR]);
    const positions = asArray(groups[n + ENDED_ATTEMPTS.CHANGES]).map(asNumber);
    for (let i = 0; i < positions.length; i += 2) {
      endedByPosition.set(positions[i] ?? 0, { attempt: positions[i + 1] ?? 0, outcome, error });
    }
  }
  return endedByPosition;
}

/** Whether `a` comes before `b` in the event stream. */
export function isBefore(a: EventPosition, b: EventPosition): boolean {
  return a.index < b.index || (a.index === b.index && a.position < b.position);
}

/** Whether a reader at `seen` can continue with `record` without missing events. */
export function continuesFrom(record: EventRecord, seen: EventPosition): boolean {
  return record.position === 0
    ? seen.index > record.previousIndex
    : !isBefore(seen, { index: record.index, position: record.position });
}

/** The earliest index from which the stream is complete, if this is its first record. */
export function oldestIndex(record: EventRecord): number {
  return record.position === 0 ? record.previousIndex + 1 : record.index + 1;
}

/** The stream ID to read from so that no event from the given position onward is missed. */
export function recordIdAt({ index, position }: EventPosition): string {
  // Include the record of the previous change, whose presence proves that nothing is missing.
  const seen = Math.max(0, position - 1);
  return `${index}-${seen - (seen % MAX_CHANGES_PER_RECORD)}`;
}

function parseRecordId(id: string): EventPosition {
  const dash = id.indexOf("-");
  return { index: Number(id.slice(0, dash)), position: Number(id.slice(dash + 1)) };
}
