// Reads the queue's state from Redis. Any node can use it.
import type { TaskCounts } from "../../gen/mesh/v1/cluster_service.js";
import { type Task, type TaskDefinition, TaskStatus } from "../../gen/mesh/v1/task.js";
import { uniqueKeyOf } from "../state/definition-rules.js";
import { isTerminal } from "../../contract/resources/task.js";
import { parseApplied } from "./apply/applied-value.js";
import { readAppliedEntry } from "./apply/applier.js";
import type { KeyHead, LinePage, LineQuery, QueueKey } from "../task/backlog-query.js";
import { type StoredPendingTask, adjacentPlace } from "../task/pending-task.js";
import {
  laneName,
  parseLaneName,
  type RetentionSet,
  retentionSuffix,
  MAX_KEYED_TASKS,
} from "./keys.js";
import {
  type ByteCutoff,
  findByteCutoff,
  readMemory,
  type Reclaimable,
  type RedisMemory,
} from "./memory.js";
import { asArray, asBytes, asText, readPacked } from "./records/message-pack.js";
import { FamilyReader } from "./family-reader.js";
import { listedTasksByScopedKey } from "./listed-key-reader.js";
import { lookUpValues, readAll, readAtIndex, readOne } from "./checked-reads.js";
import { decodeRunState, definitionOf, keyReleaseOf } from "./records/run-state.js";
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
  type ScanQuery,
} from "./search/task-list.js";
import { BulkSelector } from "./search/bulk-selector.js";
import { type GroupPage, groupDeadLetters } from "./search/dead-letter-groups.js";
import { TaskSearch } from "./search/task-search.js";
import { pendingTask } from "./records/task-view.js";
import { readJournal, type StoredJournal } from "./steps/journal-reader.js";

/**
 * The search depth of each round: how many of the newest tasks with a key are checked for one in the right
 * scope.
 */
const KEY_SEARCH_DEPTHS = [16, 128, MAX_KEYED_TASKS];

/** Maximum tasks per lane in a call of `pendingHeads`. */
export const MAX_HEAD_TASKS = 4_096;

const pendingHeadsScript = new RedisScript("pending-heads.lua");
const linesScript = new RedisScript("backlog-lines.lua");
const lineSizesScript = new RedisScript("backlog-sizes.lua");
const readLineScript = new RedisScript("backlog-read.lua");
const fullQueuesScript = new RedisScript("variables-full.lua");
const keyHeadsScript = new RedisScript("backlog-heads.lua");
const probeScript = new RedisScript("keys-probe.lua");

/** A task that is added under a unique key of its queue, and counted. */
export interface KeyQuery {
  readonly queue: string;
  readonly uniqueKey: string;
  readonly id: string;
  /** Another task ID that must be free. It may be empty. */
  readonly otherId: string;
  readonly counterKey: string;
}

/** As of the entry at `index`, the task's key and IDs were free, and its counter had this value and no expiry. */
export interface KeyProbe {
  readonly index: number;
  readonly counter: number;
}

/** The number of pending tasks for a queue and priority. */
interface Lane {
  readonly queue: string;
  readonly priority: number;
}

export interface PendingLane extends Lane {
  readonly pending: number;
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

export class TaskReader extends TaskSearch {
  readonly family = new FamilyReader(this);
  readonly bulk = new BulkSelector(this);
  /** Redis's maxmemory as of the last call of `memory`. */
  maxMemoryBytes = Infinity;

  /** @throws RedisBehind unless Redis has applied the log up to `index` throughout `read` */
  readAtIndex<T>(index: number, read: () => Promise<T>): Promise<T> {
    return readAtIndex(this, index, read);
  }

  /** An item is undefined unless its task is certainly new. */
  async probeKeys(queries: readonly KeyQuery[]): Promise<(KeyProbe | undefined)[]> {
    const args = queries.flatMap((one) => [
      one.queue,
      one.uniqueKey,
      one.id,
      one.otherId,
      one.counterKey,
    ]);
    const [position, ...counters] = await probeScript.call<[Buffer | null, ...number[]]>(
      this,
      args,
    );
    const { index } = parseApplied(position && String(position));
    return counters.map((counter) => (counter > 0 ? { index, counter } : undefined));
  }

  async getTask(id: string, isForClient = false): Promise<Task | undefined> {
    return (await this.getTasks([id], isForClient))[0];
  }

  /** See `readJournal`. */
  getJournal(id: string, length?: number): Promise<StoredJournal | undefined> {
    return readJournal(this, id, length);
  }

  /** The IDs among these of the tasks that have any record in their journal. */
  async withJournal(ids: readonly string[]): Promise<string[]> {
    const found = await readAll<number>(
      this,
      ids.map((id) => ["EXISTS", this.keys.steps(id)]),
    );
    return ids.filter((_, at) => found[at] === 1);
  }

  /**
   * Returns one page of matching tasks.
   * @throws InvalidCursor
   */
  async list(query: ListQuery): Promise<TaskPage> {
    return listTasks(this, query);
  }

  /**
   * Returns one page of matching task IDs.
   * @throws InvalidCursor
   */
  async listIds(query: ListQuery): Promise<IdPage> {
    return listIds(this, query);
  }

  /**
   * Counts the matching tasks.
   * @throws InvalidCursor
   */
  async count(query: CountQuery): Promise<TaskCount> {
    return countTasks(this, query);
  }

  /**
   * Groups the matching dead tasks by type and error.
   * @throws InvalidCursor
   */
  async deadLetterGroups(query: ScanQuery): Promise<GroupPage> {
    return groupDeadLetters(this, query);
  }

  /** Up to `limit` of the next pending tasks of each lane, oldest first. */
  async pendingHeads(lanes: readonly Lane[], limit: number): Promise<readonly StoredPendingTask[]> {
    const names = lanes.map(({ queue, priority }) => laneName(queue, priority));
    const args = [Math.min(limit, MAX_HEAD_TASKS), ...names];
    const states = await pendingHeadsScript.call<Buffer[]>(this, args);
    return states.map((state) => pendingTask(decodeRunState(state)));
  }

  /** The next page of line names. */
  async pendingLines(after: string, limit: number): Promise<readonly string[]> {
    return (await linesScript.call<Buffer[]>(this, [after, limit])).map(String);
  }

  /** The size of each line, and the earlier due time of its first and last task. */
  async lineSizes(lines: readonly string[]): Promise<[pending: number, dueAtMs: number][]> {
    return await lineSizesScript.call<[number, number][]>(this, lines);
  }

  /** The queues whose variables have reached a limit. */
  async queuesOverQuota(limits: {
    readonly perQueue: number;
    readonly bytesPerQueue: number;
  }): Promise<string[]> {
    const names = await fullQueuesScript.call<Buffer[]>(this, [
      limits.perQueue,
      limits.bytesPerQueue,
    ]);
    return names.map(String);
  }

  async readLine({ line, flows, scan, ordered }: LineQuery): Promise<LinePage> {
    const args = [line, scan?.afterKey ?? "", scan?.limit ?? 0, ordered ? 1 : 0];
    for (const { key, afterSequence, limit } of flows)
      args.push(key, String(adjacentPlace(afterSequence, 1)), limit);
    const reply = await readLineScript.call(this, args);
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
    return (await keyHeadsScript.call<Buffer[]>(this, args)).map((bytes) => {
      const state = decodeRunState(bytes);
      const isPending = state.status === TaskStatus.PENDING;
      return { task: pendingTask(state), isPending, releasedBy: keyReleaseOf(state) };
    });
  }

  /** The newest dead tasks that hold their ordered key, newest first. */
  deadHeads(limit: number): Promise<string[]> {
    return readOne<string[]>(this, "ZRANGE", this.keys.deadHeads, 0, limit - 1, "REV");
  }

  /** Queues and priorities that have a pending task. */
  async pendingQueues(): Promise<readonly PendingLane[]> {
    const names = await readOne<string[]>(this, "ZRANGE", this.keys.lanes, 0, -1);
    const counts = await readAll(
      this,
      names.map((name) => ["ZCARD", this.keys.lane(name)]),
    );
    return names
      .map((name, i) => ({ ...parseLaneName(name), pending: counts[i] as number }))
      .filter(({ pending }) => pending > 0);
  }

  /** Counts tasks by status, and pending tasks for every known queue. `paused` is always false here. */
  async counts(pendingLanes = this.pendingQueues()): Promise<TaskCounts> {
    const keys = this.keys;
    const sets = [keys.scheduled, keys.running, keys.completed, keys.dead, keys.cancelled];
    const [lanes, replies] = await Promise.all([
      pendingLanes,
      readAll(this, [
        ...[keys.all, ...sets].map((key) => ["ZCARD", key] as const),
        ["ZRANGE", keys.queues, 0, -1],
      ]),
    ]);
    const [all, scheduled, running, completed, dead, cancelled, queues] = replies as [
      ...[number, number, number, number, number, number],
      string[],
    ];
    const pendingByQueue = new Map(queues.map((name) => [name, 0]));
    for (const { queue, pending } of lanes)
      pendingByQueue.set(queue, (pendingByQueue.get(queue) ?? 0) + pending);
    return {
      scheduled,
      // The lanes are read in other calls, so their sum could miss a task that moves in between.
      pending: all - scheduled - running - completed - dead - cancelled,
      running,
      completed,
      dead,
      cancelled,
      queues: [...pendingByQueue].map(([name, count]) => ({ name, pending: count, paused: false })),
    };
  }

  /** When the next scheduled task may run; undefined when none is scheduled. */
  async nextScheduledAtMs(): Promise<number | undefined> {
    const [, score] = await readOne<string[]>(this, "ZRANGE", this.keys.due, 0, 0, "WITHSCORES");
    return score === undefined ? undefined : Number(score);
  }

  /** The tasks whose deadline has passed by `nowMs`, and the next deadline after that. */
  async deadlines(nowMs: number, limit: number): Promise<StoredDeadlines> {
    const { deadlines } = this.keys;
    const [overdue, next] = await readAll(this, [
      ["ZRANGEBYSCORE", deadlines, "-inf", nowMs, "LIMIT", 0, limit],
      ["ZRANGEBYSCORE", deadlines, `(${nowMs}`, "+inf", "WITHSCORES", "LIMIT", 0, 1],
    ]);
    const [, score] = next as string[];
    return {
      overdue: overdue as string[],
      nextMs: score === undefined ? undefined : Number(score),
    };
  }

  /** Whether a Settle command has work to do: dependents to update or children to release. */
  async isSettling(): Promise<boolean> {
    const { settling, releasing, staleBranches } = this.keys;
    return (await readOne<number>(this, "EXISTS", settling, releasing, staleBranches)) > 0;
  }

  /** The unfinished task that holds each unique key. */
  async uniqueKeyOwners(uniqueKeys: readonly string[]): Promise<ReadonlyMap<string, string>> {
    const uniqueKeyOwners = new Map<string, string>();
    const names = uniqueKeys.map((key) => this.keys.unique(key));
    const [holders, listed] = await Promise.all([
      lookUpValues(this, names),
      listedTasksByScopedKey(this, uniqueKeys),
    ]);
    const ids = holders.map((id) => id?.toString());
    const states = await this.getStates(ids.filter((id) => id !== undefined));
    uniqueKeys.forEach((key, i) => {
      const id = ids[i] ?? "";
      const owner = [{ id, state: states.get(id) }, listed.get(key)].find(
        (task) => task?.state !== undefined && !isTerminal(task.state.status),
      );
      if (owner !== undefined) uniqueKeyOwners.set(key, owner.id);
    });
    return uniqueKeyOwners;
  }

  /** The type of each task that exists. */
  async typesOf(ids: readonly string[]): Promise<ReadonlyMap<string, string>> {
    const states = await this.getStates(ids);
    return new Map(Array.from(states, ([id, state]) => [id, definitionOf(state).type]));
  }

  /** For each submission ID, the newest task with the same unique key, finished or not. */
  async newestWithKey(tasks: readonly TaskDefinition[]): Promise<ReadonlyMap<string, string>> {
    const newest = new Map<string, string>();
    const listed = await listedTasksByScopedKey(this, tasks.map(uniqueKeyOf));
    for (const task of tasks) {
      const id = listed.get(uniqueKeyOf(task))?.id;
      if (id !== undefined) newest.set(task.id, id);
    }
    let missing = tasks;
    // The index is shared by all scopes. Each round starts from the newest task, because tasks may be added or
    // removed between rounds.
    for (const depth of KEY_SEARCH_DEPTHS) {
      if (missing.length === 0) break;
      const indexes = missing.map(({ uniqueKey }) => this.keys.keyed("unique", uniqueKey));
      const candidates = await readAll<string[]>(
        this,
        indexes.map((key) => ["ZREVRANGEBYSCORE", key, "+inf", "-inf", "LIMIT", 0, depth]),
      );
      const states = await this.getStates([...new Set(candidates.flat())]);
      const keyById = new Map(
        [...states].map(([id, state]) => [id, uniqueKeyOf(definitionOf(state))]),
      );
      missing = missing.filter((task, position) => {
        const key = uniqueKeyOf(task);
        const ownerId = candidates[position]?.find((id) => keyById.get(id) === key);
        const sequence = states.get(ownerId ?? "")?.sequence ?? -1;
        if (ownerId !== undefined && sequence > (listed.get(key)?.state.sequence ?? -1))
          newest.set(task.id, ownerId);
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
    const { endedCompleted, endedDead, endedCancelled } = this.keys;
    const kinds: RetentionSet[] = [{}, { ownAge: true }, ...queues.map((queue) => ({ queue }))];
    const sets = kinds.flatMap((kind) =>
      [
        { status: TaskStatus.COMPLETED, key: endedCompleted },
        { status: TaskStatus.DEAD, key: endedDead },
        { status: TaskStatus.CANCELLED, key: endedCancelled },
      ].map(({ status, key }) => ({ kind, status, key: key + retentionSuffix(kind) })),
    );
    const replies = await readAll(
      this,
      sets.flatMap(({ key }) => [
        ["ZCARD", key],
        ["ZRANGE", key, 0, 0, "WITHSCORES"],
      ]),
    );
    return sets.flatMap(({ kind, status }, i) => {
      const [, oldest] = replies[2 * i + 1] as string[];
      const oldestMs = oldest === undefined ? undefined : Number(oldest);
      if (oldestMs === undefined && kind !== kinds[0]) return [];
      return { ...kind, status, count: replies[2 * i] as number, oldestMs };
    });
  }

  /** Undefined if the server does not report its memory. */
  async memory(): Promise<RedisMemory | undefined> {
    const memory = await readMemory(this.redis);
    this.maxMemoryBytes = memory?.maxBytes ?? Infinity;
    return memory;
  }

  /** The data other than tasks that retention can remove at `nowMs`. */
  async reclaimable(nowMs: number): Promise<Reclaimable> {
    const { idempotentUntil, events } = this.keys;
    const [expired, eventRecords] = (await readAll(this, [
      ["ZRANGEBYSCORE", idempotentUntil, "-inf", nowMs, "LIMIT", 0, 1],
      ["XLEN", events],
    ])) as [string[], number];
    return { hasExpiredKeys: expired.length > 0, eventRecords };
  }

  /** The finish time before which tasks of a status must be removed for the rest to fit in `maxBytes`. */
  async byteCutoff(status: TaskStatus, maxBytes: number, set?: RetentionSet): Promise<ByteCutoff> {
    return findByteCutoff(this, status, maxBytes, set);
  }

  /** Returns the IDs that exist. */
  async existing(ids: readonly string[]): Promise<ReadonlySet<string>> {
    const states = await lookUpValues(
      this,
      ids.map((id) => this.keys.task(id)),
    );
    return new Set(ids.filter((_, i) => states[i] !== null));
  }

  /** Index of the last entry that Redis reflects; 0 for an empty Redis. */
  async appliedIndex(): Promise<number> {
    return (await readAppliedEntry(this.redis, this.keys)).index;
  }
}
