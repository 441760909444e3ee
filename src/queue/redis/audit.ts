// Checks every task and set in Redis for inconsistencies. Each step examines a few hundred tasks in one atomic
// script, so a busy queue causes no false findings.
import { randomUUID } from "node:crypto";
import type { Redis } from "ioredis";
import { TaskStatus } from "../../gen/mesh/v1/task.js";
import { parseApplied } from "./apply/applied-value.js";
import { callRedis, RedisBehind, CountingLost } from "./errors.js";
import type { RedisKeys } from "./keys.js";
import { storedStatus } from "./records/stored-enums.js";
import { RedisScript } from "./script.js";

/** A step of this size takes about a millisecond of Redis time. */
const TASKS_PER_STEP = 200;

const auditScript = new RedisScript("audit.lua");

export interface AuditFinding {
  readonly taskId: string;
  readonly text: string;
}

/** A task that Redis shows as running. */
export interface StoredRunningTask {
  readonly taskId: string;
  readonly nodeId: string;
  readonly fence: number;
  /** Index of the last entry that changed the task. */
  readonly changedIndex: number;
}

export interface RedisAuditOptions {
  readonly redis: Redis;
  readonly keys: RedisKeys;
  /** Tasks counted per step. Smaller in tests. */
  readonly countedPerStep?: number;
  /** The minimum applied index that every read must reflect. Default 0. */
  readonly minIndex?: number;
  /** Called for each finding as it is found. */
  readonly onFinding: (finding: AuditFinding) => void;
}

/** Methods throw RedisUnavailable if Redis is unavailable, and RedisBehind if it has lost writes. */
export class RedisAudit {
  readonly #options: RedisAuditOptions;
  constructor(options: RedisAuditOptions) {
    this.#options = options;
  }

  /** Checks everything. Resolves with the task count and the running tasks. */
  async checkAll(
    signal: AbortSignal,
  ): Promise<{ readonly tasks: number; readonly running: readonly StoredRunningTask[] }> {
    const running: StoredRunningTask[] = [];
    let tasks = 0;
    for await (const ids of this.#taskIds(signal)) {
      tasks += ids.length;
      running.push(...(await this.checkTasks("", ids)));
    }
    for (const set of await this.#sets()) {
      for await (const ids of this.#members(set, signal)) await this.checkTasks(set, ids);
    }
    return { tasks, running };
  }

  /** Checks the given tasks. Resolves with those that are running. */
  async checkTasks(set: string, ids: readonly string[]): Promise<StoredRunningTask[]> {
    const { redis, keys, onFinding, minIndex = 0 } = this.#options;
    const running: StoredRunningTask[] = [];
    for (let start = 0; start < ids.length; start += TASKS_PER_STEP) {
      const batch = ids.slice(start, start + TASKS_PER_STEP);
      const reply = await callRedis(() => auditScript.run(redis, keys.prefix, [set, ...batch]));
      const [applied, findings, runningRows] = reply as [Buffer, Buffer[], Buffer[]];
      const { index } = parseApplied(applied.toString("latin1"));
      if (index < minIndex) throw new RedisBehind(index, minIndex);
      for (const [taskId = "", text = ""] of chunk(findings, 2)) onFinding({ taskId, text });
      for (const [taskId = "", nodeId = "", fence, changed] of chunk(runningRows, 4)) {
        running.push({ taskId, nodeId, fence: Number(fence), changedIndex: Number(changed) });
      }
    }
    return running;
  }

  /**
   * Compares each queue's stored counts with its actual tasks.
   * @throws CountingLost if Redis repeatedly loses writes during the count
   */
  async checkCounts(signal: AbortSignal): Promise<void> {
    for (const { queue, status, stored, actual } of await auditCounts(this.#options, signal)) {
      const state = TaskStatus[status].toLowerCase();
      const text = `${stored} ${state} tasks are counted in the queue ${queue}, which has ${actual}`;
      this.#options.onFinding({ taskId: "", text });
    }
  }

  /** Scans key names, so that it also finds tasks that are in no set. */
  async *#taskIds(signal: AbortSignal): AsyncIterable<readonly string[]> {
    const { redis, keys } = this.#options;
    const start = keys.task("");
    const pattern = `${start.replace(/[*?[\]\\]/g, "\\$&")}*`;
    let cursor = "0";
    do {
      signal.throwIfAborted();
      const position = cursor;
      const [next, names] = await callRedis(() =>
        redis.scan(position, "MATCH", pattern, "COUNT", TASKS_PER_STEP),
      );
      cursor = next;
      if (names.length > 0) yield names.map((name) => name.slice(start.length));
    } while (cursor !== "0");
  }

  async #sets(): Promise<string[]> {
    const { redis, keys } = this.#options;
    const lanes = await callRedis(() => redis.zrange(keys.lanes, 0, "-1"));
    const taskSets = [keys.all, keys.due, keys.scheduled, keys.running, keys.completed, keys.dead];
    const retentionSets = [
      keys.cancelled,
      keys.endedCompleted,
      keys.endedDead,
      keys.endedCancelled,
    ];
    const setKeys = [
      ...taskSets,
      ...retentionSets,
      keys.deadlines,
      keys.held,
      ...lanes.map((lane) => keys.lane(lane)),
    ];
    return setKeys.map((key) => key.slice(keys.prefix.length));
  }

  async *#members(set: string, signal: AbortSignal): AsyncIterable<readonly string[]> {
    const { redis, keys } = this.#options;
    let cursor = "0";
    do {
      signal.throwIfAborted();
      const offset = cursor;
      const [next, pairs] = await callRedis(() =>
        redis.zscan(keys.prefix + set, offset, "COUNT", TASKS_PER_STEP),
      );
      cursor = next;
      yield pairs.filter((_, position) => position % 2 === 0);
    } while (cursor !== "0");
  }
}

function chunk(values: readonly Buffer[], size: number): string[][] {
  const chunks: string[][] = [];
  for (let start = 0; start < values.length; start += size) {
    chunks.push(values.slice(start, start + size).map((value) => value.toString("utf8")));
  }
  return chunks;
}

// The count audit recounts each queue's tasks by status. The counting-*.lua scripts keep it exact while the
// mesh is running.

/** A count that makes no progress for this long is considered abandoned. */
const LEASE_MS = 30_000;
/** A step blocks Redis for about a millisecond. */
const TASKS_COUNTED_PER_STEP = 500;
const QUEUES_PER_STEP = 100;
/** Maximum tries before CountingLost is thrown. */
const MAX_TRIES = 3;

const beginScript = new RedisScript("counting-begin.lua");
const nextScript = new RedisScript("counting-next.lua");

const COUNTING_LOST = {
  code: "COUNTINGLOST",
  toError: (cause: Error) =>
    new CountingLost(`the tasks were not counted: ${cause.message}`, { cause }),
};

export interface CountAuditOptions {
  readonly redis: Redis;
  readonly keys: RedisKeys;
  /** Tasks counted per step. Smaller in tests. */
  readonly countedPerStep?: number;
}

/** A stored count that differs from the actual number of tasks. */
export interface CountMismatch {
  readonly queue: string;
  readonly status: TaskStatus;
  /** The count stored in Redis. */
  readonly stored: number;
  /** The actual number of tasks. */
  readonly actual: number;
}

/**
 * Resolves with the counts that do not match.
 * @throws RedisUnavailable, or CountingLost if lost writes or another count interrupt every try
 */
export async function auditCounts(
  options: CountAuditOptions,
  signal: AbortSignal,
): Promise<readonly CountMismatch[]> {
  for (let attempt = 1; ; attempt += 1) {
    try {
      return await runCount(options, signal);
    } catch (error) {
      if (!(error instanceof CountingLost) || attempt === MAX_TRIES) throw error;
    }
  }
}

async function runCount(
  { redis, keys, countedPerStep = TASKS_COUNTED_PER_STEP }: CountAuditOptions,
  signal: AbortSignal,
): Promise<readonly CountMismatch[]> {
  const owner = randomUUID();
  const mismatches: CountMismatch[] = [];
  const run = (script: RedisScript, args: readonly (string | number)[]): Promise<unknown> =>
    callRedis(() => script.run(redis, keys.prefix, args), COUNTING_LOST);
  await run(beginScript, [owner, LEASE_MS]);
  for (let step = 0; ; step += 1) {
    signal.throwIfAborted();
    const reply = await run(nextScript, [owner, step, countedPerStep, QUEUES_PER_STEP]);
    const [isDone, ...differences] = reply as [number, ...Buffer[]];
    mismatches.push(...parseMismatches(differences.map((value) => value.toString("utf8"))));
    if (isDone === 1) return mismatches;
  }
}

function* parseMismatches(differences: readonly string[]): Iterable<CountMismatch> {
  for (let position = 0; position < differences.length; position += 4) {
    const [queue = "", status, stored, actual] = differences.slice(position, position + 4);
    yield {
      queue,
      status: storedStatus(Number(status)),
      stored: Number(stored),
      actual: Number(actual),
    };
  }
}
