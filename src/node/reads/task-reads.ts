// Serves task reads on any node, from Redis at the requested freshness, or from the log if Redis is
// unavailable.
import { setTimeout as sleep } from "node:timers/promises";
import type { TaskReads } from "../api/handlers.js";
import type { Task } from "../../gen/mesh/v1/task.js";
import { listCursorOf } from "../../queue/redis/search/bulk-cursor.js";
import type {
  CountTasksRequest,
  CountTasksResponse,
  GroupDeadLettersRequest,
  GroupDeadLettersResponse,
} from "../../gen/mesh/v1/task_selection.js";
import type {
  GetTaskRequest,
  ListTasksRequest,
  ListTasksResponse,
  WatchTasksRequest,
  WatchTasksResponse,
} from "../../gen/mesh/v1/task_service.js";
import {
  type ListTaskResultsRequest,
  type ListTaskResultsResponse,
  TaskRelation,
} from "../../gen/mesh/v1/task_family.js";
import type { LogWriter } from "../../queue/redis/apply/background-writes.js";
import type {
  AppendTaskLogRequest,
  AppendTaskLogResponse,
  ListTaskLogsRequest,
  ListTaskLogsResponse,
} from "../../gen/mesh/v1/task_log.js";
import { QueueError, requireThat, taskNotFound } from "../../contract/errors.js";
import { MAX_APPENDED_LENGTH, MAX_APPENDED_LINES } from "../../contract/jobs.js";
import type { AppliedIndexWatch } from "../../queue/redis/apply/applied-index-watch.js";
import { isRedisFailure, RedisBehind, RedisDamaged } from "../../queue/redis/errors.js";
import type { LogReader } from "../../queue/redis/log-reader.js";
import { filtersByKey } from "../../queue/redis/search/task-filter.js";
import type { TaskReader } from "../../queue/redis/reader.js";
import { decryptTask } from "../../security/encryption/decrypt.js";
import { EMPTY_KEYRING, type Keyring } from "../../security/encryption/keyring.js";
import { taskFromLog } from "../../queue/task/task-from-log.js";
import { NodeStopped, NoLeader, type RaftNode } from "../../raft/index.js";
import type { QueueMachine } from "../../queue/state/queue-machine.js";
import { BRIEF_CATCH_UP_TIMEOUT_MS, highestSeenIndex, recentIndex } from "./catch-up.js";
import { FinishWaiter } from "./finish-waiter.js";
import type { TaskEvents } from "./task-events.js";
import {
  changeableBy,
  listFilterOf,
  orderOf,
  taskFilterOf,
} from "../../queue/redis/search/request-filter.js";
import type { TaskFeed } from "./task-feed.js";
import { asUnavailable, throwApiError } from "../../queue/redis/api-errors.js";

const DEFAULT_PAGE_SIZE = 50;
const MAX_PAGE_SIZE = 1_000;
/** Time limit for counting, after which a partial count is returned. */
const COUNT_TIMEOUT_MS = 500;
/** How long a read waits for Redis to catch up. The caller's deadline is only slightly longer. */
const CATCH_UP_TIMEOUT_MS = 1_500;
/** Retry delay if the Redis server being read is behind the index that another one published. */
const BEHIND_RETRY_MS = 50;
const RETRY_AFTER_MS = 1_000;

export interface TaskReadsOptions {
  readonly raft: Pick<RaftNode, "readIndex">;
  readonly machine: Pick<QueueMachine, "appliedIndex" | "definitions" | "table">;
  readonly reader: Pick<
    TaskReader,
    "readAtIndex" | "getTask" | "getStates" | "list" | "count" | "deadLetterGroups"
  > & { readonly family: Pick<TaskReader["family"], "results"> };
  readonly logs: Pick<LogReader, "read">;
  readonly logWriter: Pick<LogWriter, "append">;
  readonly appliedWatch: Pick<AppliedIndexWatch, "appliedIndex" | "highestIndex" | "waitFor">;
  readonly startIndex?: { readonly index: number };
  /** On the leader, writes deferred entries to Redis now. */
  readonly applyDeferred: () => void;
  readonly redisConnected: () => boolean;
  readonly feed: Pick<TaskFeed, "watch">;
  readonly events: Pick<TaskEvents, "watch">;
  /** By default, encrypted values stay encrypted. */
  readonly keyring?: Keyring | undefined;
  readonly maxWaitMs: number;
  /** See `ListQuery`. */
  readonly maxDataBytes?: number | undefined;
  readonly now: () => number;
}

export class NodeTaskReads implements TaskReads {
  readonly #options: TaskReadsOptions;
  readonly #finishWaiter: FinishWaiter;

  constructor(options: TaskReadsOptions) {
    this.#options = options;
    this.#finishWaiter = new FinishWaiter({
      ...options,
      find: (id, requiredIndex, deadlineMs, signal) =>
        this.#find(id, requiredIndex, deadlineMs + CATCH_UP_TIMEOUT_MS, signal),
    });
  }

  /**
   * Reads a task from Redis, or from the log if Redis is unavailable. Waits for it to finish if requested.
   * @throws QueueError "not_found", "invalid_field", "no_leader" for a linearizable read, "redis_unavailable"
   */
  async get(request: GetTaskRequest, signal: AbortSignal): Promise<Task> {
    const { maxWaitMs } = this.#options;
    requireThat(request.waitMs <= maxWaitMs, "wait", `must be at most ${maxWaitMs} ms`);
    const readIndex = request.linearizable ? await this.#readIndex() : 0;
    const requiredIndex = Math.max(readIndex, request.minIndex);
    if (request.waitMs === 0) {
      return this.#find(request.id, requiredIndex, performance.now() + CATCH_UP_TIMEOUT_MS);
    }
    const deadlineMs = performance.now() + request.waitMs;
    return this.#finishWaiter.wait(request.id, requiredIndex, deadlineMs, signal);
  }

  /**
   * A page of the tasks that match.
   * @throws QueueError "invalid_field", "invalid_cursor", "redis_unavailable"
   */
  async list(request: ListTasksRequest): Promise<ListTasksResponse> {
    const limit = pageLimit(request.limit, DEFAULT_PAGE_SIZE);
    const query = { ...listFilterOf(request), limit, order: orderOf(request.order) };
    if (request.linearizable === true) await this.waitForAcknowledged();
    // A lookup by key must behave like a read by ID, which also finds a task that was just submitted.
    else await (filtersByKey(query) ? this.#catchUp() : this.#catchUpBriefly());
    const { maxDataBytes } = this.#options;
    const { tasks, nextCursor, searched } = await this.#search((reader) =>
      reader.list({ ...query, maxDataBytes, cursor: request.cursor || undefined }),
    );
    return { tasks: [...tasks], nextCursor: nextCursor ?? "", searched };
  }

  /** @throws QueueError "redis_unavailable" */
  states(ids: readonly string[]): ReturnType<TaskReader["getStates"]> {
    return this.#search((reader) => reader.getStates(ids));
  }

  /**
   * Counts the tasks that an action would change, including everything acknowledged before the call.
   * @throws QueueError "invalid_field", "invalid_cursor", "redis_unavailable"
   */
  async count(request: CountTasksRequest): Promise<CountTasksResponse> {
    const filter = changeableBy(request.action, taskFilterOf(request.filter));
    await this.#catchUp();
    const {
      count,
      waitingFor = [],
      nextCursor,
      searched,
    } = await this.#search((reader) =>
      reader.count({
        ...filter,
        cursor: listCursorOf(request.cursor) || undefined,
        waitLimitMs: COUNT_TIMEOUT_MS,
      }),
    );
    const reasons = Array.from(waitingFor, ([reason, tasks]) => ({ reason, count: tasks }));
    return { count, waitingFor: reasons, nextCursor: nextCursor ?? "", searched };
  }

  /**
   * Dead tasks by type and error.
   * @throws QueueError "invalid_field", "invalid_cursor", "redis_unavailable"
   */
  async deadLetterGroups(request: GroupDeadLettersRequest): Promise<GroupDeadLettersResponse> {
    const filter = taskFilterOf(request.filter);
    await this.#catchUp();
    const { groups, nextCursor, searched } = await this.#search((reader) =>
      reader.deadLetterGroups({
        ...filter,
        cursor: request.cursor || undefined,
        waitLimitMs: COUNT_TIMEOUT_MS,
      }),
    );
    return { groups: [...groups], nextCursor: nextCursor ?? "", searched };
  }

  /**
   * A task's log lines, oldest first.
   * @throws QueueError "not_found", "invalid_field", "invalid_cursor", "redis_unavailable"
   */
  async logs(request: ListTaskLogsRequest): Promise<ListTaskLogsResponse> {
    const { id, attempt, cursor } = request;
    const limit = pageLimit(request.limit, MAX_PAGE_SIZE);
    await this.#find(id, 0, performance.now() + CATCH_UP_TIMEOUT_MS);
    const query = { attempt: attempt === 0 ? undefined : attempt, limit, cursor };
    return this.#options.logs.read(id, query).catch(throwApiError);
  }

  /** @throws QueueError "not_found", "invalid_field", "redis_unavailable" */
  async appendLog({ id, messages, keep }: AppendTaskLogRequest): Promise<AppendTaskLogResponse> {
    const { logWriter, machine, redisConnected, now } = this.#options;
    const isWithinLimit = messages.length <= MAX_APPENDED_LINES;
    requireThat(isWithinLimit, "messages", `must have at most ${MAX_APPENDED_LINES} items`);
    const areWithinLength = messages.every(({ length }) => length <= MAX_APPENDED_LENGTH);
    requireThat(
      areWithinLength,
      "messages",
      `must have at most ${MAX_APPENDED_LENGTH} characters each`,
    );
    const append = (attempt: number): Promise<number | undefined> => {
      const line = { atMs: Math.floor(now()), attempt, level: "info", fields: "" };
      const lines = messages.map((message) => ({ ...line, message }));
      return logWriter.append(id, lines, keep).catch(throwApiError);
    };
    // The attempt of a running task is known without a read, but it may have started before Redis has the task.
    const running = redisConnected() ? machine.table.get(id) : undefined;
    if (
      running !== undefined &&
      (await this.#waitForRedis(running.fence, BRIEF_CATCH_UP_TIMEOUT_MS))
    ) {
      const count = await append(running.assignment.attempt);
      if (count !== undefined) return { count };
    }
    const { attempts } = await this.#find(id, 0, performance.now() + CATCH_UP_TIMEOUT_MS);
    const count = await append(running?.assignment.attempt ?? attempts);
    if (count !== undefined) return { count };
    const message = "the lines were not written, because Redis does not have the task";
    throw new QueueError("redis_unavailable", message, { retryAfterMs: RETRY_AFTER_MS });
  }

  /**
   * A page of the results of a task's children or dependencies.
   * @throws QueueError "not_found", "invalid_field", "invalid_cursor", "redis_unavailable"
   */
  async results(request: ListTaskResultsRequest): Promise<ListTaskResultsResponse> {
    const { id, relation, minIndex } = request;
    const isKnown = relation !== TaskRelation.UNRECOGNIZED && relation in TaskRelation;
    requireThat(isKnown, "relation", `${relation} is not a valid mesh.v1.TaskRelation`);
    const query = { ...request, limit: pageLimit(request.limit, MAX_PAGE_SIZE) };
    const read = async (requiredIndex: number): Promise<ListTaskResultsResponse | undefined> => {
      const { reader } = this.#options;
      await this.#waitForRedis(requiredIndex);
      return this.#readAt(requiredIndex, () => reader.family.results(query));
    };
    const page =
      (await read(Math.max(minIndex, this.#options.machine.appliedIndex))) ??
      (await read(await this.#readIndex()));
    if (page !== undefined) return page;
    throw taskNotFound(id);
  }

  /**
   * Changes in log order, until `signal` is aborted or the node stops.
   * @throws QueueError "events_gone", "overloaded", "invalid_field"
   */
  watch(request: WatchTasksRequest, signal: AbortSignal): AsyncIterable<WatchTasksResponse> {
    return this.#options.events.watch(request, signal);
  }

  /**
   * Waits until Redis has everything that was acknowledged, and returns that log index.
   * @throws QueueError "no_leader", "redis_unavailable"
   */
  async waitForAcknowledged(): Promise<number> {
    // Redis catches up while the quorum confirms the read.
    this.#expedite(this.#options.machine.appliedIndex);
    const index = await this.#readIndex();
    await this.waitForIndex(index);
    return index;
  }

  /**
   * Runs `read` on everything that was acknowledged. It starts while the quorum confirms the read, and runs again only
   * if the quorum knows a later commit than this node did.
   * @param read gets the log index that Redis must have
   * @throws QueueError "no_leader", "redis_unavailable"
   */
  async readAcknowledged<T>(read: (index: number) => Promise<T>): Promise<T> {
    const readFrom = (index: number): Promise<T> =>
      this.waitForIndex(index).then(() => read(index));
    const knownIndex = this.#options.machine.appliedIndex;
    const early = readFrom(knownIndex);
    early.catch(() => undefined);
    const index = await this.#readIndex();
    return index <= knownIndex ? early : readFrom(index);
  }

  /** Like `waitForAcknowledged`, but waits only briefly if no leader can be reached. @throws QueueError "redis_unavailable" */
  async #catchUp(): Promise<void> {
    const index = await this.#readIndex().catch(() => undefined);
    await (index === undefined ? this.waitForCommitted() : this.waitForIndex(index));
  }

  /** Waits briefly until Redis has what this node has applied. Needs no quorum, and does not wait for an outage. */
  async waitForCommitted(): Promise<void> {
    const { machine, redisConnected } = this.#options;
    if (redisConnected()) await this.#waitForRedis(machine.appliedIndex, BRIEF_CATCH_UP_TIMEOUT_MS);
  }

  #expedite(index: number): void {
    const { appliedWatch, applyDeferred } = this.#options;
    if (appliedWatch.appliedIndex < index) applyDeferred();
  }

  #waitForRedis(index: number, timeoutMs = CATCH_UP_TIMEOUT_MS): Promise<boolean> {
    this.#expedite(index);
    return this.#options.appliedWatch.waitFor(index, timeoutMs);
  }

  /** Waits until Redis has applied an entry. @throws QueueError "redis_unavailable" */
  async waitForIndex(index: number): Promise<void> {
    const { appliedWatch } = this.#options;
    if (!(await this.#waitForRedis(index))) {
      throw asUnavailable(new RedisBehind(appliedWatch.appliedIndex, index));
    }
  }

  /** Like `#catchUp`, but waits only briefly for the quorum and for Redis. */
  async #catchUpBriefly(): Promise<void> {
    const { machine, raft } = this.#options;
    const index = await recentIndex(() => raft.readIndex(), machine.appliedIndex);
    await this.#waitForRedis(index, BRIEF_CATCH_UP_TIMEOUT_MS);
  }

  #search<T>(read: (reader: TaskReadsOptions["reader"]) => Promise<T>): Promise<T> {
    const { reader, appliedWatch, machine } = this.#options;
    return this.#readAt(highestSeenIndex(appliedWatch, machine, this.#options.startIndex), () =>
      read(reader),
    );
  }

  #readAt<T>(index: number, read: () => Promise<T>): Promise<T> {
    return this.#options.reader.readAtIndex(index, read).catch(throwApiError);
  }

  /**
   * Finds a task. Before reporting that it does not exist, reads again as of everything committed.
   *
   * @param deadlineMs the deadline for waiting for Redis, on the monotonic clock
   * @param signal aborted when the caller cancels
   */
  async #find(
    id: string,
    requiredIndex: number,
    deadlineMs: number,
    signal?: AbortSignal,
  ): Promise<Task> {
    const { redisConnected, appliedWatch, machine } = this.#options;
    const running = redisConnected() ? undefined : this.#fromLog(id, requiredIndex);
    if (running !== undefined) return running;
    const seenIndex = highestSeenIndex(appliedWatch, machine, this.#options.startIndex);
    try {
      const index = Math.max(requiredIndex, seenIndex);
      const task = await this.#readFromRedis(id, index, deadlineMs, signal);
      if (task !== undefined) return task;
      const readIndex = await this.#readIndex();
      const reread = await this.#readFromRedis(id, readIndex, deadlineMs, signal);
      if (reread !== undefined) return reread;
    } catch (error) {
      // The log alone does not show the children and history that the rebuild will bring back.
      const isRebuilding =
        error instanceof RedisDamaged ||
        (redisConnected() && error instanceof RedisBehind && error.applied < seenIndex);
      const fromLog =
        isRedisFailure(error) && !isRebuilding ? this.#fromLog(id, requiredIndex) : undefined;
      if (fromLog !== undefined) return fromLog;
      throw asUnavailable(error);
    }
    throw taskNotFound(id);
  }

  /**
   * The published applied index may come from a different Redis server than the one being read, because
   * connections switch one at a time in a failover.
   */
  async #readFromRedis(
    id: string,
    requiredIndex: number,
    deadlineMs: number,
    signal?: AbortSignal,
  ): Promise<Task | undefined> {
    const { appliedWatch, reader } = this.#options;
    // Only a wait for a result has a signal. It loses nothing if the submission shares a write with the result.
    if (signal === undefined) this.#expedite(requiredIndex);
    const remainingMs = Math.max(0, deadlineMs - performance.now());
    if (!(await appliedWatch.waitFor(requiredIndex, remainingMs, signal))) {
      throw new RedisBehind(appliedWatch.appliedIndex, requiredIndex);
    }
    for (;;) {
      try {
        return await reader.readAtIndex(requiredIndex, () => reader.getTask(id, true));
      } catch (error) {
        const isExpired = signal?.aborted === true || performance.now() > deadlineMs;
        if (!(error instanceof RedisBehind) || isExpired) throw error;
        await sleep(BEHIND_RETRY_MS);
      }
    }
  }

  #fromLog(id: string, requiredIndex: number): Task | undefined {
    const { machine, now, keyring = EMPTY_KEYRING } = this.#options;
    if (machine.appliedIndex < requiredIndex) return undefined;
    const definition = machine.definitions.current(id);
    const running = machine.table.get(id);
    if (definition === undefined) return undefined;
    // Only Redis knows what a task waits for between two attempts, and whether a failed dependency has cancelled it.
    const needsRedis = machine.definitions.hasStarted(id) || definition.after.length > 0;
    if (running === undefined && needsRedis) return undefined;
    return decryptTask(taskFromLog(definition, running, now()), keyring);
  }

  async #readIndex(): Promise<number> {
    try {
      return await this.#options.raft.readIndex();
    } catch (error) {
      if (!(error instanceof NoLeader || error instanceof NodeStopped)) throw error;
      throw new QueueError("no_leader", error.message, {
        retryAfterMs: RETRY_AFTER_MS,
        cause: error,
      });
    }
  }
}

function pageLimit(requested: number, defaultLimit: number): number {
  if (requested <= MAX_PAGE_SIZE) return requested === 0 ? defaultLimit : requested;
  throw new QueueError("invalid_field", `limit must be 1 to ${MAX_PAGE_SIZE}`, { field: "limit" });
}
