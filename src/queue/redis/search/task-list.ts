// Lists filtered tasks in pages. The cost of a page does not depend on the total number of tasks.
import { approximateTaskBytes } from "../../../contract/input/request-limits.js";
import { type Task, TaskStatus } from "../../../gen/mesh/v1/task.js";
import { InvalidCursor } from "../errors.js";
import { readAll } from "../checked-reads.js";
import { chunksOf } from "../keyspace.js";
import { decodeRunState, type RunState } from "../records/run-state.js";
import { storedWaitReason } from "../records/task-view.js";
import type { Order } from "./sequence-index.js";
import { type TaskFilter, isSet } from "./task-filter.js";
import { type SearchResult, type TaskSearch, sourcesOf } from "./task-search.js";
import { SMALL_VALUE_BYTES } from "../../../contract/input/value-limits.js";

const MAX_PAGE_TASKS = 1_000;
/** Maximum size of the data and results in a page. A page may always hold one task, whatever its size. */
const MAX_PAGE_TEXT_LENGTH = 8 * 1024 * 1024;
/** Tasks whose data is read in one step. */
const TASKS_PER_READ = 50;
/** Default time limit for filling a page when few tasks match. */
const WAIT_LIMIT_MS = 50;

export interface ListQuery extends TaskFilter {
  /** From 1 to MAX_PAGE_TASKS. */
  readonly limit: number;
  /** Order of submission. Default: newest first. */
  readonly order?: Order | undefined;
  /** `nextCursor` of the previous page of the same query. */
  readonly cursor?: string | undefined;
  /** Larger data may be omitted. Default: 1 MiB. */
  readonly maxDataBytes?: number | undefined;
  /** Time limit for the scan. Default: 50. */
  readonly waitLimitMs?: number | undefined;
}

/** A scan that the caller continues with a cursor. */
export interface ScanQuery extends TaskFilter {
  /** `nextCursor` of the previous response to the same query. */
  readonly cursor?: string | undefined;
  /** Time limit for the scan. */
  readonly waitLimitMs: number;
}

export interface ScanPage {
  /** Undefined at the end. With filters, a page may be short or empty and not be the last. */
  readonly nextCursor: string | undefined;
  /** Number of tasks scanned. */
  readonly searched: number;
}

export interface TaskPage extends ScanPage {
  readonly tasks: readonly Task[];
}

export interface IdPage {
  readonly ids: readonly string[];
  /** Undefined at the end. */
  readonly nextCursor: string | undefined;
}

/**
 * Returns one page of task IDs.
 * @throws InvalidCursor, RedisUnavailable
 */
export async function listIds(search: TaskSearch, query: ListQuery): Promise<IdPage> {
  const ids: string[] = [];
  const { next } = await scanPage(search, query, (id) => ids.push(id));
  return { ids, nextCursor: cursorOf(next) };
}

/** @param addToPage receives each task of the page and returns the count so far */
function scanPage(
  search: TaskSearch,
  { cursor, limit, waitLimitMs = WAIT_LIMIT_MS, ...query }: ListQuery,
  addToPage: (id: string, state: Buffer) => number,
): Promise<SearchResult> {
  const pageSize = Math.max(1, Math.min(limit, MAX_PAGE_TASKS));
  const after = cursor === undefined ? undefined : decodeCursor(cursor);
  return search.scan(
    { ...query, after, waitLimitMs },
    (id, state) => addToPage(id, state) < pageSize,
  );
}

/** Returns one page of tasks with their data and results. */
export async function listTasks(
  search: TaskSearch,
  { maxDataBytes = SMALL_VALUE_BYTES, ...query }: ListQuery,
): Promise<TaskPage> {
  const states = new Map<string, RunState>();
  const add = (id: string, state: Buffer): number => states.set(id, decodeRunState(state)).size;
  const { next, searched } = await scanPage(search, query, add);
  const tasks: Task[] = [];
  let textLength = 0;
  for (const batch of chunksOf([...states], TASKS_PER_READ)) {
    for (const task of await search.summaries(new Map(batch), maxDataBytes)) {
      textLength +=
        approximateTaskBytes(task) + (task.result?.length ?? 0) + (task.job?.data.length ?? 0);
      const last = tasks.at(-1);
      if (last !== undefined && textLength > MAX_PAGE_TEXT_LENGTH) {
        const sequence = states.get(last.id)?.sequence ?? 0;
        return { tasks, nextCursor: encodeCursor(sequence), searched };
      }
      tasks.push(task);
    }
  }
  return { tasks, nextCursor: cursorOf(next), searched };
}

// A list cursor is opaque text for clients. It encodes the sequence after which the next page starts.

const VERSION = "1";

/** The cursor of the page that starts after a sequence. */
export function encodeCursor(sequence: number): string {
  return Buffer.from(`${VERSION}:${sequence}`).toString("base64url");
}

/** Undefined if there is no next page. */
export function cursorOf(next: number | undefined): string | undefined {
  return next === undefined ? undefined : encodeCursor(next);
}

/** @throws InvalidCursor */
export function decodeCursor(cursor: string): number {
  const match = /^1:([0-9]{1,16})$/.exec(Buffer.from(cursor, "base64url").toString("latin1"));
  const sequence = Number(match?.[1]);
  // Base64 decoding is lenient, so accept only the canonical encoding.
  if (!Number.isSafeInteger(sequence) || encodeCursor(sequence) !== cursor)
    throw new InvalidCursor();
  return sequence;
}

// Counts the tasks that match a filter. Uses set sizes if the sets hold exactly the matching tasks, and scans
// otherwise.

export interface CountQuery extends ScanQuery {
  readonly statuses: readonly TaskStatus[];
}

export interface TaskCount extends ScanPage {
  /** The caller sums the counts of all pages. */
  readonly count: number;
  /** By reason, if the filter has `waitingFor`. */
  readonly waitingFor?: ReadonlyMap<string, number> | undefined;
}

/** @throws InvalidCursor, RedisUnavailable */
export async function countTasks(
  search: TaskSearch,
  { cursor, statuses, waitLimitMs, ...filter }: CountQuery,
): Promise<TaskCount> {
  const after = cursor === undefined ? undefined : decodeCursor(cursor);
  const countedBySize = statuses.filter((status) => allMembersMatch(status, filter));
  const countedByScan = statuses.filter((status) => !countedBySize.includes(status));
  let count =
    after === undefined
      ? await sizeOf(search, { statuses: countedBySize, queues: filter.queues })
      : 0;
  if (countedByScan.length === 0) return { count, nextCursor: undefined, searched: 0 };
  const scanQuery = { ...filter, statuses: countedByScan, after, waitLimitMs };
  const waitingFor = filter.waitingFor && new Map<string, number>();
  const { next, searched } = await search.scan(scanQuery, (_, state) => {
    if (waitingFor !== undefined) {
      const reason = storedWaitReason(state);
      waitingFor.set(reason, (waitingFor.get(reason) ?? 0) + 1);
    }
    count += 1;
    return true;
  });
  return { count, waitingFor, nextCursor: cursorOf(next), searched };
}

async function sizeOf(search: TaskSearch, filter: TaskFilter): Promise<number> {
  if (filter.statuses?.length === 0) return 0;
  const sources = await sourcesOf(search, filter);
  const sizes = await readAll<number>(
    search,
    sources.map((key) => ["ZCARD", key]),
  );
  return sizes.reduce((sum, size) => sum + size, 0);
}

/** Whether every task in the sets of a status matches the rest of the filter. */
function allMembersMatch(status: TaskStatus, { queues, ...others }: TaskFilter): boolean {
  // Only pending tasks have separate sets for each queue.
  return (status === TaskStatus.PENDING || !isSet(queues)) && !Object.values(others).some(isSet);
}
