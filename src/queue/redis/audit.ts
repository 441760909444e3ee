// Checks every task and set in Redis for inconsistencies. Each step examines a few hundred tasks in one atomic
// script, so a busy queue causes no false findings.
import { randomUUID } from "node:crypto";
import { TaskStatus } from "../../gen/mesh/v1/task.js";
import { parseApplied } from "./apply/applied-value.js";
import { callRedis, RedisBehind, CountingLost } from "./errors.js";
import { storedStatus } from "./records/state-layout.js";
import { RedisScript } from "./script.js";
import { chunksOf, pairsOf, type KeyspaceOptions } from "./keyspace.js";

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

export interface RedisAuditOptions extends CountAuditOptions {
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
    const { redis, keys } = this.#options;
    // Scans key names, so that it also finds tasks that are in no set.
    const prefix = keys.task("");
    const pattern = `${prefix.replace(/[*?[\]\\]/g, "\\$&")}*`;
    const scanKeys: Scan = (at) => redis.scan(at, "MATCH", pattern, "COUNT", TASKS_PER_STEP);
    for await (const names of pagesOf(scanKeys, signal)) {
      const ids = names.map((name) => name.slice(prefix.length));
      tasks += ids.length;
      running.push(...(await this.checkTasks("", ids)));
    }
    for (const set of await this.#sets()) {
      const scanSet: Scan = (at) => redis.zscan(set, at, "COUNT", TASKS_PER_STEP);
      for await (const scored of pagesOf(scanSet, signal)) {
        const ids = pairsOf(scored).map(([id]) => id);
        await this.checkTasks(set.slice(keys.prefix.length), ids);
      }
    }
    return { tasks, running };
  }

  /** Checks the given tasks. Resolves with those that are running. */
  async checkTasks(set: string, ids: readonly string[]): Promise<StoredRunningTask[]> {
    const { onFinding, minIndex = 0 } = this.#options;
    const running: StoredRunningTask[] = [];
    for (const batch of chunksOf(ids, TASKS_PER_STEP)) {
      const reply = await auditScript.call<unknown>(this.#options, [set, ...batch]);
      const [applied, findings, runningRows] = reply as [Buffer, Buffer[], Buffer[]];
      const { index } = parseApplied(applied.toString("latin1"));
      if (index < minIndex) throw new RedisBehind(index, minIndex);
      for (const [taskId, text] of pairsOf(findings.map(String))) onFinding({ taskId, text });
      for (const [taskId = "", nodeId = "", fence, changed] of chunksOf(
        runningRows.map(String),
        4,
      )) {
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
    for (const finding of await auditCounts(this.#options, signal))
      this.#options.onFinding(finding);
  }

  async #sets(): Promise<string[]> {
    const { redis, keys } = this.#options;
    const lanes = await callRedis(() => redis.zrange(keys.lanes, 0, "-1"));
    const { all, due, deadlines, held, unswept, deadHeads } = keys;
    const statusSets = [keys.scheduled, keys.running, keys.completed, keys.dead, keys.cancelled];
    const retentionSets = [keys.endedCompleted, keys.endedDead, keys.endedCancelled];
    const laneSets = lanes.map((lane) => keys.lane(lane));
    return [
      all,
      due,
      ...statusSets,
      ...retentionSets,
      deadlines,
      held,
      unswept,
      deadHeads,
      ...laneSets,
    ];
  }
}

type Scan = (cursor: string) => Promise<[cursor: string, page: string[]]>;

async function* pagesOf(scan: Scan, signal: AbortSignal): AsyncIterable<readonly string[]> {
  let cursor = "0";
  do {
    signal.throwIfAborted();
    const [next, page] = await callRedis(() => scan(cursor));
    cursor = next;
    yield page;
  } while (cursor !== "0");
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

export interface CountAuditOptions extends KeyspaceOptions {
  /** Tasks counted per step. Smaller in tests. */
  readonly countedPerStep?: number;
}

/**
 * Resolves with the counts that do not match.
 * @throws RedisUnavailable, or CountingLost if lost writes or another count interrupt every try
 */
export async function auditCounts(
  options: CountAuditOptions,
  signal: AbortSignal,
): Promise<readonly AuditFinding[]> {
  for (let attempt = 1; ; attempt += 1) {
    try {
      return await runCount(options, signal);
    } catch (error) {
      if (!(error instanceof CountingLost) || attempt === MAX_TRIES) throw error;
    }
  }
}

async function runCount(options: CountAuditOptions, signal: AbortSignal): Promise<AuditFinding[]> {
  const owner = randomUUID();
  const findings: AuditFinding[] = [];
  await beginScript.call(options, [owner, LEASE_MS], COUNTING_LOST);
  for (let step = 0; ; step += 1) {
    signal.throwIfAborted();
    const args = [owner, step, options.countedPerStep ?? TASKS_COUNTED_PER_STEP, QUEUES_PER_STEP];
    const [isDone, ...differences] = await nextScript.call<unknown[]>(options, args, COUNTING_LOST);
    for (const [queue, status, stored, actual] of chunksOf(differences.map(String), 4)) {
      const state = TaskStatus[storedStatus(Number(status))].toLowerCase();
      const text = `${stored} ${state} tasks are counted in the queue ${queue}, which has ${actual}`;
      findings.push({ taskId: "", text });
    }
    if (isDone === 1) return findings;
  }
}
