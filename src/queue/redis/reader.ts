// Reads the queue's state from Redis. Any node can use it.
import type { Redis } from "ioredis";
import type { TaskCounts } from "../../gen/mesh/v1/cluster_service.js";
import { type Task, type TaskDefinition, TaskStatus } from "../../gen/mesh/v1/task.js";
import { EMPTY_KEYRING, type Keyring } from "../../security/encryption/keyring.js";
import { uniqueKeyOf } from "../state/definition-rules.js";
import { isTerminal } from "../task/attempt-ending.js";
import { readAppliedEntry } from "./apply/applier.js";
import type { KeyHead, LinePage, LineQuery, QueueKey } from "../task/backlog-query.js";
import type { StoredPendingTask } from "../task/pending-task.js";
import {
  laneName,
  parseLaneName,
  type RedisKeys,
  type RetentionSet,
  retentionSuffix,
} from "./keys.js";
import {
  type ByteCutoff,
  findByteCutoff,
  readMemory,
  readReclaimable,
  type Reclaimable,
  type RedisMemory,
} from "./memory.js";
import {
  asArray,
  asBytes,
  asNumber,
  asText,
  readPacked,
  readPackedSequence,
} from "./records/message-pack.js";
import { FamilyReader } from "./family-reader.js";
import { runPipeline } from "./pipeline.js";
import { decodeRunState, definitionOf, type RunState } from "./records/run-state.js";
import { adjacentPlace } from "../task/pending-task.js";
import { RedisScript } from "./script.js";
import {
  type IdPage,
  listIds,
  listTasks,
  type ListQuery,
  type TaskPage,
  type CountQuery,
  countTasks,
  type TaskCount,
} from "./search/task-list.js";
import { BulkSelector } from "./search/bulk-selector.js";
import { type GroupPage, type GroupQuery, groupDeadLetters } from "./search/dead-letter-groups.js";
import { TaskSearch } from "./search/task-search.js";
import { type TaskReaderOptions, TaskStore } from "./task-store.js";
import { pendingTask } from "./records/task-view.js";
import { callRedis, RedisBehind } from "./errors.js";
import { readSteps, type StoredSteps } from "./step-reader.js";

/**
 * The search depth of each round: how many of the newest tasks with a key are checked for one in the right
 * scope.
 */
const KEY_SEARCH_DEPTHS = [16, 128, 1_000];

/** Maximum tasks per `pendingHead` call. */
export const MAX_HEAD_TASKS = 4_096;

const pendingHeadScript = new RedisScript("pending-head.lua");
const linesScript = new RedisScript("backlog-lines.lua");
const lineSizesScript = new RedisScript("backlog-sizes.lua");
const readLineScript = new RedisScript("backlog-read.lua");
const fullQueuesScript = new RedisScript("variables-full.lua");
const keyHeadsScript = new RedisScript("backlog-heads.lua");

/** The number of pending tasks for a queue and priority. */
export interface PendingLane {
  readonly queue: string;
  readonly priority: number;
  readonly pending: number;
}

export interface PendingHeadQuery {
  readonly queue: string;
  readonly priority: number;
  /** Returns only tasks after this sequence. If undefined, starts at the oldest. */
  readonly afterSequence?: number | undefined;
  readonly limit: number;
}

/** The deadlines stored in Redis. */
export interface StoredDeadlines {
  /** Unfinished tasks that are past their deadline, earliest first. */
  readonly overdue: readonly string[];
  /** The next deadline, in milliseconds since the epoch. */
  readonly nextMs: number | undefined;
}

/** The number of tasks that finished with a status, and the oldest finish time. */
export interface FinishedTaskSet extends RetentionSet {
  readonly status: TaskStatus;
  readonly count: number;
  /** The lowest score of the set, in milliseconds since the epoch; undefined if it is empty. */
  readonly oldestMs: number | undefined;
}

/** Every method throws RedisUnavailable if Redis is unavailable. */
export class TaskReader {
  readonly family: FamilyReader;
  readonly bulk: BulkSelector;
  /** Redis's maxmemory as of the last call of `memory`. */
  maxMemoryBytes = Infinity;
  readonly #redis: Redis;
  readonly #keys: RedisKeys;
  readonly #store: TaskStore;
  readonly #search: TaskSearch;
  readonly #keyring: Keyring;

  constructor({ redis, keys, keyring = EMPTY_KEYRING }: TaskReaderOptions) {
    this.#redis = redis;
    this.#keys = keys;
    this.#keyring = keyring;
    this.#store = new TaskStore(redis, keys, keyring);
    this.#search = new TaskSearch({ redis, keys, keyring, store: this.#store });
    this.family = new FamilyReader({ redis, keys, keyring, store: this.#store }, this.#search);
    this.bulk = new BulkSelector({ redis, keys, keyring, store: this.#store }, this.#search);
  }

  /**
   * Runs `read` and verifies that the server has applied the log up to `index`. After a failover, this
   * connection may still use the old primary while another has written to the new one.
   * @throws RedisBehind
   */
  async readAtIndex<T>(index: number, read: () => Promise<T>): Promise<T> {
    // Send both together on one connection, so that the same server handles them.
    const [, result] = await Promise.all([this.#assertApplied(index), read()]);
    return result;
  }

  async getTask(id: string): Promise<Task | undefined> {
    return (await this.getTasks([id]))[0];
  }

  /** Returns tasks in the order of `ids`, omitting unknown ones. */
  async getTasks(ids: readonly string[]): Promise<readonly Task[]> {
    return this.#store.tasksOf(ids);
  }

  /**
   * Returns the leading definitions, up to about 2 MiB of data. Call it again for the rest. Unknown IDs are
   * omitted.
   */
  async getDefinitions(ids: readonly string[]): Promise<ReadonlyMap<string, TaskDefinition>> {
    return this.#store.firstDefinitions(await this.#store.states(ids));
  }

  /**
   * Returns one page of a task's steps. Undefined if there is no such task.
   * @throws InvalidCursor
   */
  async getSteps(id: string, cursor: string): Promise<StoredSteps | undefined> {
    return readSteps({ redis: this.#redis, keys: this.#keys, keyring: this.#keyring }, id, cursor);
  }

  /**
   * Returns one page of matching tasks.
   * @throws InvalidCursor
   */
  async list(query: ListQuery): Promise<TaskPage> {
    return listTasks(this.#search, this.#store, query);
  }

  /**
   * Returns one page of matching task IDs.
   * @throws InvalidCursor
   */
  async listIds(query: ListQuery): Promise<IdPage> {
    return listIds(this.#search, query);
  }

  /**
   * Counts the matching tasks.
   * @throws InvalidCursor
   */
  async count(query: CountQuery): Promise<TaskCount> {
    return countTasks({ redis: this.#redis, keys: this.#keys, search: this.#search }, query);
  }

  /**
   * Groups the matching dead tasks by type and error.
   * @throws InvalidCursor
   */
  async deadLetterGroups(query: GroupQuery): Promise<GroupPage> {
    return groupDeadLetters(this.#search, this.#keyring, query);
  }

  /** Returns states in the order of `ids`, omitting unknown ones. */
  async getStates(ids: readonly string[]): Promise<ReadonlyMap<string, RunState>> {
    return this.#store.states(ids);
  }

  /** The next pending tasks of a queue and priority, oldest first; fewer than `limit` only at the end. */
  async pendingHead(query: PendingHeadQuery): Promise<readonly StoredPendingTask[]> {
    const limit = Math.min(query.limit, MAX_HEAD_TASKS);
    if (limit <= 0) return [];
    const args = [laneName(query.queue, query.priority), query.afterSequence ?? -1, limit];
    const states = await this.#run(pendingHeadScript, args);
    return (states as Buffer[]).map((state) => pendingTask(decodeRunState(state)));
  }

  /**
   * Returns the next page of line names. If the backlog index is incomplete, builds part of it and returns
   * "indexing".
   */
  async pendingLines(after: string, limit: number): Promise<readonly string[] | "indexing"> {
    const names = (await this.#run(linesScript, [after, limit])) as Buffer[] | null;
    return names?.map((name) => name.toString("utf8")) ?? "indexing";
  }

  /** The size of each line, and the earlier due time of its first and last task. */
  async lineSizes(lines: readonly string[]): Promise<[pending: number, dueAtMs: number][]> {
    return (await this.#run(lineSizesScript, lines)) as [number, number][];
  }

  /** Passes the stored state of each matching task to a visitor. */
  readonly scan: TaskSearch["run"] = (query, visit) => this.#search.run(query, visit);

  /** The queues whose variables have reached a limit. */
  async queuesOverQuota(limits: {
    readonly perQueue: number;
    readonly bytesPerQueue: number;
  }): Promise<string[]> {
    const names = await this.#run(fullQueuesScript, [limits.perQueue, limits.bytesPerQueue]);
    return (names as Buffer[]).map(String);
  }

  async readLine({ line, flows, scan, ordered }: LineQuery): Promise<LinePage> {
    const args = [line, scan?.afterKey ?? "", scan?.limit ?? 0, ordered ? 1 : 0];
    for (const { key, afterSequence, limit } of flows)
      args.push(key, String(adjacentPlace(afterSequence, 1)), limit);
    const reply = (await this.#run(readLineScript, args)) as Buffer;
    const pages = asArray(readPacked(reply)).map((page) => {
      const [key, hasMore, states] = asArray(page);
      const tasks = asArray(states).map((state) => pendingTask(decodeRunState(asBytes(state))));
      return { key: asText(key), hasMore: hasMore === 1, tasks };
    });
    return { flows: pages.slice(0, flows.length), scanned: pages.slice(flows.length) };
  }

  /** The oldest unfinished task of each key that has one. */
  async keyHeads(keys: readonly QueueKey[]): Promise<readonly KeyHead[]> {
    const args = keys.flatMap(({ queue, key }) => [queue, key]);
    return ((await this.#run(keyHeadsScript, args)) as Buffer[]).map((bytes) => {
      const state = decodeRunState(bytes);
      return { task: pendingTask(state), isPending: state.status === TaskStatus.PENDING };
    });
  }

  /** Queues and priorities that have a pending task. */
  async pendingQueues(): Promise<readonly PendingLane[]> {
    const names = await callRedis(() => this.#redis.zrange(this.#keys.lanes, 0, "-1"));
    const counts = await runPipeline(this.#redis, (pipeline) => {
      for (const name of names) pipeline.zcard(this.#keys.lane(name));
    });
    return names
      .map((name, i) => ({ ...parseLaneName(name), pending: counts[i] as number }))
      .filter(({ pending }) => pending > 0);
  }

  /** Counts tasks by status, and pending tasks for every known queue. `paused` is always false here. */
  async counts(): Promise<TaskCounts> {
    const keys = this.#keys;
    const [lanes, replies] = await Promise.all([
      this.pendingQueues(),
      runPipeline(this.#redis, (pipeline) => {
        for (const key of [
          keys.scheduled,
          keys.running,
          keys.completed,
          keys.dead,
          keys.cancelled,
        ]) {
          pipeline.zcard(key);
        }
        pipeline.zrange(keys.queues, 0, "-1");
      }),
    ]);
    const [scheduled, running, completed, dead, cancelled, queues] = replies as [
      ...[number, number, number, number, number],
      string[],
    ];
    const pendingByQueue = new Map(queues.map((name) => [name, 0]));
    let pending = 0;
    for (const lane of lanes) {
      pending += lane.pending;
      pendingByQueue.set(lane.queue, (pendingByQueue.get(lane.queue) ?? 0) + lane.pending);
    }
    return {
      scheduled,
      pending,
      running,
      completed,
      dead,
      cancelled,
      queues: [...pendingByQueue].map(([name, count]) => ({ name, pending: count, paused: false })),
    };
  }

  /** When the next scheduled task may run; undefined when none is scheduled. */
  async nextScheduledAtMs(): Promise<number | undefined> {
    const [, score] = await callRedis(() =>
      this.#redis.zrange(this.#keys.due, 0, "0", "WITHSCORES"),
    );
    return score === undefined ? undefined : Number(score);
  }

  /** The tasks whose deadline has passed by `nowMs`, and the next deadline after that. */
  async deadlines(nowMs: number, limit: number): Promise<StoredDeadlines> {
    const { deadlines } = this.#keys;
    const [overdue, next] = await runPipeline(this.#redis, (pipeline) => {
      pipeline.zrangebyscore(deadlines, "-inf", nowMs, "LIMIT", 0, limit);
      pipeline.zrangebyscore(deadlines, `(${nowMs}`, "+inf", "WITHSCORES", "LIMIT", 0, 1);
    });
    const [, score] = next as string[];
    return {
      overdue: overdue as string[],
      nextMs: score === undefined ? undefined : Number(score),
    };
  }

  /** Whether a Settle command has work to do: dependents to update or children to release. */
  async isSettling(): Promise<boolean> {
    const { settling, releasing, staleBranches } = this.#keys;
    return (await callRedis(() => this.#redis.exists(settling, releasing, staleBranches))) > 0;
  }

  /** The unfinished task that holds each unique key. */
  async uniqueKeyOwners(uniqueKeys: readonly string[]): Promise<ReadonlyMap<string, string>> {
    const uniqueKeyOwners = new Map<string, string>();
    if (uniqueKeys.length === 0) return uniqueKeyOwners;
    const ids = await callRedis(() =>
      this.#redis.mget(uniqueKeys.map((key) => this.#keys.unique(key))),
    );
    const states = await this.getStates(ids.filter((id) => id !== null));
    uniqueKeys.forEach((key, i) => {
      const id = ids[i] ?? "";
      const status = states.get(id)?.status;
      if (status !== undefined && !isTerminal(status)) uniqueKeyOwners.set(key, id);
    });
    return uniqueKeyOwners;
  }

  /** For each submission ID, the newest task with the same unique key, finished or not. */
  async newestWithKey(tasks: readonly TaskDefinition[]): Promise<ReadonlyMap<string, string>> {
    const newest = new Map<string, string>();
    let missing = tasks;
    // The index is shared by all scopes. Each round starts from the newest task, because tasks may be added or
    // removed between rounds.
    for (const depth of KEY_SEARCH_DEPTHS) {
      if (missing.length === 0) break;
      const candidates = (await runPipeline(this.#redis, (pipeline) => {
        for (const { uniqueKey } of missing) {
          const index = this.#keys.keyed("unique", uniqueKey);
          pipeline.zrevrangebyscore(index, "+inf", "-inf", "LIMIT", 0, depth);
        }
      })) as readonly string[][];
      const states = await this.getStates([...new Set(candidates.flat())]);
      const keyById = new Map(
        [...states].map(([id, state]) => [id, uniqueKeyOf(definitionOf(state))]),
      );
      missing = missing.filter((task, position) => {
        const key = uniqueKeyOf(task);
        const ownerId = candidates[position]?.find((id) => keyById.get(id) === key);
        if (ownerId !== undefined) newest.set(task.id, ownerId);
        return ownerId === undefined && candidates[position]?.length === depth;
      });
    }
    return newest;
  }

  /**
   * The size and the oldest member of each retention set. The sets under the mesh's limits are always included,
   * and the others only if they have members.
   * @param queues the queues that limit their number of finished tasks
   */
  async finishedSets(queues: readonly string[] = []): Promise<readonly FinishedTaskSet[]> {
    const { endedCompleted, endedDead, endedCancelled } = this.#keys;
    const kinds: RetentionSet[] = [{}, { ownAge: true }, ...queues.map((queue) => ({ queue }))];
    const sets = kinds.flatMap((kind) =>
      [
        { status: TaskStatus.COMPLETED, key: endedCompleted },
        { status: TaskStatus.DEAD, key: endedDead },
        { status: TaskStatus.CANCELLED, key: endedCancelled },
      ].map(({ status, key }) => ({ kind, status, key: key + retentionSuffix(kind) })),
    );
    const replies = await runPipeline(this.#redis, (pipeline) => {
      for (const { key } of sets) pipeline.zcard(key).zrange(key, 0, "0", "WITHSCORES");
    });
    return sets.flatMap(({ kind, status }, i) => {
      const [, oldest] = replies[2 * i + 1] as string[];
      const oldestMs = oldest === undefined ? undefined : Number(oldest);
      if (oldestMs === undefined && kind !== kinds[0]) return [];
      return { ...kind, status, count: replies[2 * i] as number, oldestMs };
    });
  }

  /** Undefined if the server does not report its memory. */
  async memory(): Promise<RedisMemory | undefined> {
    const memory = await readMemory(this.#redis);
    this.maxMemoryBytes = memory?.maxBytes ?? Infinity;
    return memory;
  }

  /** The data other than tasks that retention can remove at `nowMs`. */
  async reclaimable(nowMs: number): Promise<Reclaimable> {
    return readReclaimable(this.#redis, this.#keys, nowMs);
  }

  /** The finish time before which tasks of a status must be removed for the rest to fit in `maxBytes`. */
  async byteCutoff(
    status: TaskStatus,
    maxBytes: number,
    set: RetentionSet = {},
  ): Promise<ByteCutoff> {
    return findByteCutoff(this.#redis, this.#keys, status, maxBytes, set);
  }

  /** Returns the IDs that exist. */
  async existing(ids: readonly string[]): Promise<ReadonlySet<string>> {
    const replies = await runPipeline(this.#redis, (pipeline) => {
      for (const id of ids) pipeline.exists(this.#keys.task(id));
    });
    return new Set(ids.filter((_, i) => replies[i] === 1));
  }

  /** Returns the task for each idempotency key that is still valid at `atMs`, the time of the submission. */
  async idempotent(keys: readonly string[], atMs: number): Promise<ReadonlyMap<string, string>> {
    const result = new Map<string, string>();
    if (keys.length === 0) return result;
    const names = keys.map((key) => this.#keys.idempotent(key));
    const values = await callRedis(() => this.#redis.mgetBuffer(names));
    keys.forEach((key, i) => {
      const value = values[i];
      if (value === null || value === undefined) return;
      const [untilMs, id] = readPackedSequence(value);
      if (asNumber(untilMs) > atMs) result.set(key, asText(id));
    });
    return result;
  }

  #run(script: RedisScript, args: readonly (string | number)[]): Promise<unknown> {
    return callRedis(() => script.run(this.#redis, this.#keys.prefix, args));
  }

  async #assertApplied(index: number): Promise<void> {
    if (index === 0) return;
    const applied = await this.appliedIndex();
    if (applied >= index) return;
    throw new RedisBehind(applied, index);
  }

  /** Index of the last entry that Redis reflects; 0 for an empty Redis. */
  async appliedIndex(): Promise<number> {
    return (await readAppliedEntry(this.#redis, this.#keys)).index;
  }
}
