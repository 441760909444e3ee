// Reads task counts by state, queue and type, and the age of the oldest waiting task. It uses counts that Redis
// and the assignment table already keep, so the cost does not grow with the backlog.
import type { AssignmentTable } from "../../queue/state/assignment-table.js";
import type { QueueReader } from "../../queue/redis/queue-reader.js";
import type { PendingLane, TaskReader } from "../../queue/redis/reader.js";
import { MAX_QUEUES, OTHER } from "../../queue/statistics/tally-table.js";
import type { TaskDepth } from "../../queue/statistics/task-series.js";
import type { TaskDepths } from "../../queue/statistics/task-statistics.js";

/**
 * Tasks inspected at the head of each lane. A retry that has just come due can be ahead of tasks that have
 * waited longer.
 */
const HEAD_TASKS = 8;

export interface DepthsOptions {
  readonly reader: Pick<TaskReader, "counts" | "pendingQueues" | "pendingHead">;
  readonly queues: Pick<QueueReader, "counts">;
  readonly table: Pick<AssignmentTable, "tasks" | "awaitingSlot">;
  /** Whether the queue already has its own series. */
  readonly hasQueue: (name: string) => boolean;
  /** The last log index that Redis is known to reflect. */
  readonly redisIndex: () => number;
  /** This node's applied index. */
  readonly logIndex: () => number;
  /** Log time, milliseconds since the epoch. */
  readonly now: () => number;
}

/** Counts from Redis as of a log index. */
interface StoredDepths {
  readonly index: number;
  readonly all: StoredDepth;
  readonly queues: ReadonlyMap<string, StoredDepth>;
}

interface StoredDepth {
  readonly scheduled: number;
  readonly pending: number;
  readonly dead: number;
  /** When the longest-waiting task became runnable. Undefined if none is waiting. */
  readonly oldestMs: number | undefined;
  /** Types of the tasks at the heads of its lanes. */
  readonly headTypes: readonly string[];
}

/** The heads of the lanes of one queue. */
interface QueueHead {
  readonly oldestMs: number;
  readonly types: ReadonlySet<string>;
}

export class TaskDepthReader {
  readonly #options: DepthsOptions;
  #stored: StoredDepths | undefined;

  constructor(options: DepthsOptions) {
    this.#options = options;
  }

  /** The current depths. Redis is read only if it has changed. @throws RedisUnavailable */
  async read(): Promise<TaskDepths> {
    const { table, now, redisIndex, logIndex } = this.#options;
    const index = redisIndex();
    // Also read if Redis is behind. Otherwise the stale counts would be used throughout an outage.
    if (this.#stored?.index !== index || index < logIndex())
      this.#stored = { index, ...(await this.#readFromRedis()) };
    const { all, queues } = this.#stored;
    const runningByQueue = new Map<string, number>();
    const runningByType = new Map<string, number>();
    let total = 0;
    const waiting = table.awaitingSlot();
    const waitingByQueue = new Map<string, number>();
    for (const task of table.tasks()) {
      const { assignment } = task;
      const queue = queues.has(assignment.queue) ? assignment.queue : OTHER;
      if (waiting.has(task)) {
        waitingByQueue.set(queue, (waitingByQueue.get(queue) ?? 0) + 1);
        continue;
      }
      total += 1;
      runningByQueue.set(queue, (runningByQueue.get(queue) ?? 0) + 1);
      runningByType.set(assignment.type, (runningByType.get(assignment.type) ?? 0) + 1);
    }
    const nowMs = now();
    const depthOf = (stored: StoredDepth, runningCount: number, prefetched = 0): TaskDepth => {
      const { oldestMs, ...counts } = stored;
      const oldestWaitingMs = oldestMs === undefined ? 0 : Math.max(0, nowMs - oldestMs);
      return {
        ...counts,
        pending: counts.pending + prefetched,
        running: runningCount,
        oldestWaitingMs,
      };
    };
    return {
      all: depthOf(all, total, waiting.size),
      queues: new Map(
        [...queues].map(([name, depth]) => [
          name,
          depthOf(depth, runningByQueue.get(name) ?? 0, waitingByQueue.get(name)),
        ]),
      ),
      runningByType,
    };
  }

  async #readFromRedis(): Promise<Omit<StoredDepths, "index">> {
    const { reader, queues, hasQueue } = this.#options;
    const [total, lanes] = await Promise.all([reader.counts(), reader.pendingQueues()]);
    // With too many queues, prefer those that already have a series, then those with the most pending tasks.
    const seriesRank = ({ name }: { readonly name: string }): number => Number(hasQueue(name));
    const isReportable = ({ name }: { readonly name: string }): boolean =>
      name !== OTHER || total.queues.length <= MAX_QUEUES;
    const names = total.queues
      .filter(isReportable)
      .sort((a, b) => seriesRank(b) - seriesRank(a) || b.pending - a.pending)
      .slice(0, MAX_QUEUES)
      .map(({ name }) => name);
    const reported = new Set(names);
    const [counts, heads] = await Promise.all([
      queues.counts(names),
      this.#readHeads(lanes.filter(({ queue }) => reported.has(queue))),
    ]);
    const stored = new Map(
      counts.map(({ scheduled, pending, dead }, position): [string, StoredDepth] => {
        const name = names[position] ?? OTHER;
        const head = heads.get(name);
        const headTypes = [...(head?.types ?? [])];
        return [name, { scheduled, pending, dead, oldestMs: head?.oldestMs, headTypes }];
      }),
    );
    const { scheduled, pending, dead } = total;
    const oldestTimes = Array.from(heads.values(), ({ oldestMs }) => oldestMs);
    const oldestMs = oldestTimes.length === 0 ? undefined : Math.min(...oldestTimes);
    const all = { scheduled, pending, dead, oldestMs, headTypes: [] };
    if (total.queues.length > names.length) stored.set(OTHER, remainder(all, [...stored.values()]));
    return { all, queues: stored };
  }

  async #readHeads(lanes: readonly PendingLane[]): Promise<ReadonlyMap<string, QueueHead>> {
    const found = new Map<string, QueueHead>();
    const { reader } = this.#options;
    const heads = await Promise.all(
      lanes.map(({ queue, priority }) =>
        reader.pendingHead({ queue, priority, limit: HEAD_TASKS }),
      ),
    );
    for (const { queue, type, runAtMs } of heads.flat()) {
      const { oldestMs = Infinity, types = [] } = found.get(queue) ?? {};
      found.set(queue, { oldestMs: Math.min(runAtMs, oldestMs), types: new Set([...types, type]) });
    }
    return found;
  }
}

/** The totals minus the queues that are reported by name. */
function remainder(all: StoredDepth, named: readonly StoredDepth[]): StoredDepth {
  const subtractNamed = (countOf: (depth: StoredDepth) => number): number =>
    Math.max(
      0,
      named.reduce((remaining, depth) => remaining - countOf(depth), countOf(all)),
    );
  return {
    scheduled: subtractNamed(({ scheduled }) => scheduled),
    pending: subtractNamed(({ pending }) => pending),
    dead: subtractNamed(({ dead }) => dead),
    oldestMs: undefined,
    headTypes: [],
  };
}
