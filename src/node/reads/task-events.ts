// Serves task watches. Each watch pulls events from its own position, from memory while it keeps up and from
// Redis otherwise, so a slow watcher cannot fill a buffer.
import { setImmediate as nextTurn } from "node:timers/promises";
import { QueueError } from "../../contract/errors.js";
import { type WatchTasksRequest, WatchTasksResponse } from "../../gen/mesh/v1/task_service.js";
import { isUnserved } from "../../queue/redis/errors.js";
import {
  EventsGone,
  type EventReader,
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
import { isAborted } from "../../rpc/transport/is-aborted.js";
import { oncePerObject } from "../api/server/once-per-object.js";
import { requireQueueName } from "./task-filter.js";

/** Maximum number of concurrent watches. */
const MAX_WATCHES = 1_000;
/** Maximum number of IDs per watch. */
const MAX_WATCHED_IDS = 1_000;
/** How often a batched watch reports its position if nothing matched. */
const PROGRESS_MS = 5_000;
/** Retry delay after Redis fails, or has not reached the watch's position. */
const RETRY_MS = 250;
/** Changes sent per event loop turn, across all watches. */
const CHANGES_PER_TURN = 2_000;

export interface TaskEventsOptions {
  readonly tail: Pick<EventTail, "open" | "from" | "changed">;
  readonly reader: Pick<EventReader, "read" | "oldestIndex">;
  /** Index of the last entry that this node has applied. */
  readonly appliedIndex: () => number;
  /** A linearizable read index. Throws NoLeader. */
  readonly readIndex: () => Promise<number>;
}

export class TaskEvents {
  readonly #options: TaskEventsOptions;
  readonly #closing = new AbortController();
  readonly #turns = new TurnBudget(CHANGES_PER_TURN);
  #watches = 0;

  constructor(options: TaskEventsOptions) {
    this.#options = options;
  }

  /**
   * Yields the requested changes until `signal` is aborted or the node stops. Waits while Redis is unavailable.
   * @throws QueueError "events_gone", "overloaded", "invalid_field"
   */
  async *watch(request: WatchTasksRequest, signal: AbortSignal): AsyncIterable<WatchTasksResponse> {
    if (request.ids.length > MAX_WATCHED_IDS) {
      throw new QueueError("invalid_field", `watch at most ${MAX_WATCHED_IDS} ids`, {
        field: "ids",
      });
    }
    requireQueueName(request.queue);
    if (this.#watches >= MAX_WATCHES) {
      throw new QueueError("overloaded", `the limit of ${MAX_WATCHES} watches has been reached`, {
        retryAfterMs: 1_000,
      });
    }
    const ended = AbortSignal.any([signal, this.#closing.signal]);
    const leave = this.#options.tail.open();
    this.#watches += 1;
    try {
      const from = await this.#begin(request);
      yield* this.#follow(request, from, ended);
    } finally {
      this.#watches -= 1;
      leave();
    }
  }

  /** Ends every watch. The clients continue with another node. */
  close(): void {
    this.#closing.abort();
  }

  async #begin({ fromIndex, fromPosition }: WatchTasksRequest): Promise<EventPosition> {
    // If this node is behind, the watch starts earlier, so it reports extra changes but misses none.
    if (fromIndex === undefined) return { index: this.#options.appliedIndex() + 1, position: 0 };
    const from = { index: Math.max(1, fromIndex), position: fromPosition };
    await this.#checkIsOfThisLog(from);
    return from;
  }

  /** An index beyond the end of the log came from another log, so waiting for it is pointless. */
  async #checkIsOfThisLog({ index }: EventPosition): Promise<void> {
    const { readIndex, reader } = this.#options;
    try {
      if (index <= (await readIndex()) + 1) return;
    } catch (error) {
      // Without a leader the index cannot be checked, so the watch starts and waits.
      if (error instanceof NoLeader) return;
      throw error;
    }
    throw gone(`the log has not reached entry ${index}`, await reader.oldestIndex());
  }

  async *#follow(
    request: WatchTasksRequest,
    from: EventPosition,
    ended: AbortSignal,
  ): AsyncIterable<WatchTasksResponse> {
    const matches = filterOf(request);
    const pages = new EventPages(this.#options.reader);
    let next = from;
    /** The position last reported to the watcher, and when. */
    let told: EventPosition | undefined;
    let toldAtMs = Number.NEGATIVE_INFINITY;
    while (!ended.aborted) {
      const { records, retryMs } = await this.#read(next, told === undefined, pages);
      if (told === undefined) {
        if (request.batched) yield progressMessage(next);
        told = next;
        toldAtMs = performance.now();
      }
      for (const record of records) {
        const start = next;
        next = record.next;
        const changes = record.changes.filter(
          (change) => !isBefore(change, start) && matches(change),
        );
        const isDue = performance.now() - toldAtMs >= PROGRESS_MS;
        await this.#turns.take(1 + changes.length);
        if (changes.length === 0 && !isDue) continue;
        if (request.batched) yield batchMessage(record, changes);
        else yield* changes;
        told = next;
        toldAtMs = performance.now();
        if (isAborted(ended)) return;
      }
      if (records.length > 0) continue;
      if (request.batched && isBefore(told, next) && performance.now() - toldAtMs >= PROGRESS_MS) {
        yield progressMessage(next);
        told = next;
        toldAtMs = performance.now();
      }
      await this.#options.tail.changed(retryMs, ended);
    }
  }

  /** The records from `from` on, and when to poll again unless the tail signals a change. */
  async #read(
    from: EventPosition,
    isFirst: boolean,
    pages: EventPages,
  ): Promise<{ readonly records: readonly EventRecord[]; readonly retryMs: number }> {
    const { tail } = this.#options;
    const live = isFirst ? undefined : tail.from(from);
    if (live !== undefined) return { records: live, retryMs: PROGRESS_MS };
    // Charge a whole turn, because this page is read and decoded for one watch only.
    await this.#turns.take(CHANGES_PER_TURN);
    try {
      return { records: await pages.from(from), retryMs: RETRY_MS };
    } catch (error) {
      if (error instanceof EventsGone) throw gone(error.message, error.oldestIndex);
      if (!isUnserved(error)) throw error;
      return { records: [], retryMs: RETRY_MS };
    }
  }
}

function gone(message: string, oldestIndex: number): QueueError {
  return new QueueError("events_gone", message, { field: "from_index", oldestIndex });
}

function filterOf({
  ids,
  type,
  queue,
  notices = false,
}: WatchTasksRequest): (change: TaskChange) => boolean {
  const wanted = new Set(ids);
  const isSelected = (change: TaskChange): boolean =>
    (wanted.size === 0 || wanted.has(change.id)) && (type === "" || change.type === type);
  return (change) =>
    (change.notice === undefined ? isSelected(change) : notices) &&
    (queue === "" || change.queue === queue);
}

// Builds batched watch messages. The message for a whole record is built once and shared by all watchers.

const NO_CHANGE = WatchTasksResponse.decode(new Uint8Array());

const wholeRecord = oncePerObject(({ next, changes }: EventRecord) => message(next, [...changes]));

/** A message with the given changes of a record. */
function batchMessage(record: EventRecord, changes: TaskChange[]): WatchTasksResponse {
  const isWhole = changes.length === record.changes.length;
  return isWhole ? wholeRecord(record) : message(record.next, changes);
}

/** A message with only the watch's position. */
function progressMessage(next: EventPosition): WatchTasksResponse {
  return message(next, []);
}

function message(next: EventPosition, changes: TaskChange[]): WatchTasksResponse {
  return { ...NO_CHANGE, ...next, changes };
}

// Pages through the event stream for a watch that is behind the in-memory tail. Pages are sized by their number
// of changes, so that a thousand such watches use little memory.

const CHANGES_PER_PAGE = 256;

class EventPages {
  readonly #reader: Pick<EventReader, "read">;
  #records = MIN_RECORDS_PER_READ;

  constructor(reader: Pick<EventReader, "read">) {
    this.#reader = reader;
  }

  /**
   * The records from a position on, as `EventReader.read`.
   * @throws EventsGone, RedisUnavailable
   */
  async from(place: EventPosition): Promise<readonly EventRecord[]> {
    const page = await this.#reader.read(place, this.#records);
    const changes = page.reduce((sum, record) => sum + record.changes.length, 0);
    // A record has from one to about a hundred changes. Assume that the next ones are the size of these.
    const fitting = Math.floor((CHANGES_PER_PAGE * page.length) / Math.max(1, changes));
    this.#records = Math.min(MAX_RECORDS_PER_READ, Math.max(MIN_RECORDS_PER_READ, fitting));
    return page;
  }
}

// Limits the work done in each event loop turn, so that network input, above all Raft messages, is read in
// between.

class TurnBudget {
  readonly #perTurn: number;
  #left: number;
  #renewed: Promise<void> | undefined;

  /** @param perTurn the budget of one turn, in the caller's units */
  constructor(perTurn: number) {
    this.#perTurn = perTurn;
    this.#left = perTurn;
  }

  /** Resolves in the first turn with budget left. The work may exceed what is left. */
  async take(work: number): Promise<void> {
    while (this.#left <= 0) await this.#renewal();
    this.#left -= work;
    void this.#renewal();
  }

  #renewal(): Promise<void> {
    this.#renewed ??= nextTurn().then(() => {
      this.#left = this.#perTurn;
      this.#renewed = undefined;
    });
    return this.#renewed;
  }
}
