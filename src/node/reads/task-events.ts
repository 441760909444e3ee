// Serves task watches. Each watch pulls events from its own position, from memory while it keeps up and from
// Redis otherwise, so a slow watcher cannot fill a buffer.
import { setImmediate as nextTurn } from "node:timers/promises";
import { QueueError, requireThat } from "../../contract/errors.js";
import { type WatchTasksRequest, WatchTasksResponse } from "../../gen/mesh/v1/task_service.js";
import { isRedisFailure } from "../../queue/redis/errors.js";
import {
  EventsGone,
  type EventReader,
  hasLargeResult,
  MAX_RECORDS_PER_READ,
  MIN_RECORDS_PER_READ,
} from "../../queue/redis/event-reader.js";
import type { EventTail } from "../../queue/redis/event-tail.js";
import {
  isBefore,
  type EventPosition,
  type EventRecord,
  type TaskChange,
} from "../../queue/redis/records/event-record.js";
import { NoLeader } from "../../raft/index.js";
import { MAX_WATCH_FILTER_ITEMS } from "../../rpc/transport/fixed-limits.js";
import { isAborted } from "../../rpc/transport/is-aborted.js";
import { oncePerObject } from "../api/server/stream-call.js";
import { requireQueueName } from "../../queue/redis/search/request-filter.js";
import { recentIndex } from "./catch-up.js";

/** How often a batched watch reports its position if nothing matched. */
const PROGRESS_INTERVAL_MS = 5_000;
/** Retry delay after Redis fails, or has not reached the watch's position. */
const RETRY_MS = 250;
/** Changes sent per event loop turn, across all watches. */
const CHANGES_PER_TURN = 2_000;

export interface TaskEventsOptions {
  readonly tail: Pick<EventTail, "open" | "recordsFrom" | "waitForRecord">;
  readonly reader: Pick<EventReader, "read" | "oldestIndex" | "largeResultOf">;
  /** Index of the last entry that this node has applied. */
  readonly appliedIndex: () => number;
  /** A linearizable read index. Throws NoLeader. */
  readonly readIndex: () => Promise<number>;
}

export class TaskEvents {
  readonly #options: TaskEventsOptions;
  readonly #closing = new AbortController();
  readonly #turnBudget = new TurnBudget();

  constructor(options: TaskEventsOptions) {
    this.#options = options;
  }

  /**
   * Yields the requested changes until `signal` is aborted or the node stops. Waits while Redis is unavailable.
   * @throws QueueError "events_gone", "invalid_field"
   */
  async *watch(request: WatchTasksRequest, signal: AbortSignal): AsyncIterable<WatchTasksResponse> {
    const rule = `must have at most ${MAX_WATCH_FILTER_ITEMS} items`;
    requireThat(request.ids.length <= MAX_WATCH_FILTER_ITEMS, "ids", rule);
    requireThat((request.queues?.queues.length ?? 0) <= MAX_WATCH_FILTER_ITEMS, "queues", rule);
    requireQueueName(request.queue);
    const stop = new AbortController();
    const stopSignal = AbortSignal.any([stop.signal, signal, this.#closing.signal]);
    const closeTail = this.#options.tail.open();
    try {
      const from = await this.#startPosition(request);
      yield* this.#follow(request, from, stopSignal);
    } finally {
      closeTail();
      stop.abort();
    }
  }

  /** Ends every watch. The clients continue with another node. */
  close(): void {
    this.#closing.abort();
  }

  async #startPosition({
    fromIndex,
    fromPosition,
    notices,
  }: WatchTasksRequest): Promise<EventPosition> {
    // If this node is behind, the watch starts earlier, so it reports extra changes but misses none.
    if (fromIndex === undefined) {
      const { appliedIndex, readIndex } = this.#options;
      // A watcher cannot recognize a notice as old.
      const index =
        notices === true ? await recentIndex(readIndex, appliedIndex()) : appliedIndex();
      return { index: index + 1, position: 0 };
    }
    const from = { index: Math.max(1, fromIndex), position: fromPosition };
    await this.#requireInThisLog(from);
    return from;
  }

  /** An index beyond the end of the log came from another log, so waiting for it is pointless. */
  async #requireInThisLog({ index }: EventPosition): Promise<void> {
    const { readIndex, reader } = this.#options;
    try {
      if (index <= (await readIndex()) + 1) return;
    } catch (error) {
      // Without a leader the index cannot be checked, so the watch starts and waits.
      if (error instanceof NoLeader) return;
      throw error;
    }
    throw eventsGoneError(`the log has not reached entry ${index}`, await reader.oldestIndex());
  }

  async *#follow(
    request: WatchTasksRequest,
    from: EventPosition,
    stopSignal: AbortSignal,
  ): AsyncIterable<WatchTasksResponse> {
    const matches = filterOf(request);
    const pages = new EventPages(this.#options.reader);
    let next = from;
    /** The position last reported to the watcher, and when. */
    let reported: EventPosition | undefined;
    let reportedAtMs = Number.NEGATIVE_INFINITY;
    while (!stopSignal.aborted) {
      const read = await this.#read(next, reported === undefined, pages);
      if (read instanceof EventsGone) {
        if ((reported ?? request.fromIndex) !== undefined)
          throw eventsGoneError(read.message, read.oldestIndex);
        // A watch from now on has missed nothing. This node is only behind, as it is after its start.
        next = { index: read.endIndex, position: 0 };
        continue;
      }
      const { records, retryMs } = read;
      if (reported === undefined) {
        if (request.batched) yield message(next, []);
        reported = next;
        reportedAtMs = performance.now();
      }
      for (const record of records) {
        const start = next;
        next = record.next;
        const changes = record.changes.filter(
          (change) => !isBefore(change, start) && matches(change),
        );
        const isDue = performance.now() - reportedAtMs >= PROGRESS_INTERVAL_MS;
        await this.#turnBudget.take(1 + changes.length);
        if (changes.length === 0 && !isDue) continue;
        if (changes.some(hasLargeResult))
          yield* this.#withResults(request, record, changes, stopSignal);
        else if (request.batched) yield batchMessage(record, changes);
        else yield* changes;
        reported = next;
        reportedAtMs = performance.now();
        if (isAborted(stopSignal)) return;
      }
      if (records.length > 0) continue;
      if (
        request.batched &&
        isBefore(reported, next) &&
        performance.now() - reportedAtMs >= PROGRESS_INTERVAL_MS
      ) {
        yield message(next, []);
        reported = next;
        reportedAtMs = performance.now();
      }
      await this.#options.tail.waitForRecord(retryMs, stopSignal);
    }
  }

  /** Sends one change per message. Only a watcher of notices gets large results, because the others can read the task. */
  async *#withResults(
    { batched, notices }: WatchTasksRequest,
    record: EventRecord,
    changes: readonly TaskChange[],
    stopSignal: AbortSignal,
  ): AsyncIterable<WatchTasksResponse> {
    for (const [at, stored] of changes.entries()) {
      let change = stored;
      if (stored.details !== undefined && hasLargeResult(stored)) {
        const result = notices === true ? await this.#largeResultOf(stored, stopSignal) : undefined;
        change = { ...stored, details: { ...stored.details, result } };
      }
      if (isAborted(stopSignal)) return;
      const { index, position } = changes[at + 1] ?? record.next;
      yield batched ? message({ index, position }, [change]) : change;
    }
  }

  /** Waits while Redis is unavailable. */
  async #largeResultOf(change: TaskChange, stopSignal: AbortSignal): Promise<string | undefined> {
    const { reader, tail } = this.#options;
    while (!stopSignal.aborted) {
      try {
        return await reader.largeResultOf(change);
      } catch (error) {
        if (!isRedisFailure(error)) throw error;
        await tail.waitForRecord(RETRY_MS, stopSignal);
      }
    }
    return undefined;
  }

  /** The records from `from` on, and when to poll again unless the tail signals a change. */
  async #read(
    from: EventPosition,
    isFirst: boolean,
    pages: EventPages,
  ): Promise<{ readonly records: readonly EventRecord[]; readonly retryMs: number } | EventsGone> {
    const { tail } = this.#options;
    const live = isFirst ? undefined : tail.recordsFrom(from);
    if (live !== undefined) return { records: live, retryMs: PROGRESS_INTERVAL_MS };
    // Charge a whole turn, because this page is read and decoded for one watch only.
    await this.#turnBudget.take(CHANGES_PER_TURN);
    try {
      return { records: await pages.readFrom(from), retryMs: RETRY_MS };
    } catch (error) {
      if (error instanceof EventsGone) return error;
      if (!isRedisFailure(error)) throw error;
      return { records: [], retryMs: RETRY_MS };
    }
  }
}

function eventsGoneError(message: string, oldestIndex: number): QueueError {
  return new QueueError("events_gone", message, { field: "from_index", oldestIndex });
}

function filterOf({
  ids,
  type,
  queue,
  queues,
  notices = false,
}: WatchTasksRequest): (change: TaskChange) => boolean {
  const watchedIds = new Set(ids);
  const watchedQueues = queues && new Set(queues.queues);
  const isSelected = (change: TaskChange): boolean =>
    (watchedIds.size === 0 || watchedIds.has(change.id)) && (type === "" || change.type === type);
  return (change) =>
    (change.notice === undefined ? isSelected(change) : notices) &&
    (queue === "" || change.queue === queue) &&
    watchedQueues?.has(change.queue) !== false;
}

// Builds batched watch messages. The message for a whole record is built once and shared by all watchers.

const EMPTY_MESSAGE = WatchTasksResponse.decode(new Uint8Array());

const fullRecordMessage = oncePerObject(({ next, changes }: EventRecord) =>
  message(next, [...changes]),
);

/** A message with the given changes of a record. */
function batchMessage(record: EventRecord, changes: TaskChange[]): WatchTasksResponse {
  const isFullRecord = changes.length === record.changes.length;
  return isFullRecord ? fullRecordMessage(record) : message(record.next, changes);
}

function message(next: EventPosition, changes: TaskChange[]): WatchTasksResponse {
  return { ...EMPTY_MESSAGE, ...next, changes };
}

// Pages through the event stream for a watch that is behind the in-memory tail. Pages are sized by their number
// of changes, so that a thousand such watches use little memory.

const CHANGES_PER_PAGE = 256;

class EventPages {
  readonly #reader: Pick<EventReader, "read">;
  #recordsPerRead = MIN_RECORDS_PER_READ;

  constructor(reader: Pick<EventReader, "read">) {
    this.#reader = reader;
  }

  /**
   * The records from a position on, as `EventReader.read`.
   * @throws EventsGone, RedisUnavailable
   */
  async readFrom(position: EventPosition): Promise<readonly EventRecord[]> {
    const page = await this.#reader.read(position, this.#recordsPerRead);
    const changes = page.reduce((sum, record) => sum + record.changes.length, 0);
    // A record has from one to about a hundred changes. Assume that the next ones are the size of these.
    const recordsPerPage = Math.floor((CHANGES_PER_PAGE * page.length) / Math.max(1, changes));
    this.#recordsPerRead = Math.min(
      MAX_RECORDS_PER_READ,
      Math.max(MIN_RECORDS_PER_READ, recordsPerPage),
    );
    return page;
  }
}

// Limits the work done in each event loop turn, so that network input, above all Raft messages, is read in
// between.

class TurnBudget {
  #remaining = CHANGES_PER_TURN;
  #pendingRefill: Promise<void> | undefined;

  /** Resolves in the first turn with budget left. The work may exceed what is left. */
  async take(work: number): Promise<void> {
    while (this.#remaining <= 0) await this.#refill();
    this.#remaining -= work;
    void this.#refill();
  }

  #refill(): Promise<void> {
    this.#pendingRefill ??= nextTurn().then(() => {
      this.#remaining = CHANGES_PER_TURN;
      this.#pendingRefill = undefined;
    });
    return this.#pendingRefill;
  }
}
