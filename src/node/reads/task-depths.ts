// Reads task counts by state, queue and type, and the age of the oldest waiting task. It uses counts that Redis
// and the assignment table already keep, so the cost does not grow with the backlog.
import type { PendingLane } from "../../queue/redis/reader.js";
import { parseLineName } from "../../queue/task/backlog-query.js";
import { OTHER } from "../../queue/statistics/tally-table.js";
import type { TaskDepth } from "../../queue/statistics/task-series.js";
import type { TaskDepths } from "../../queue/statistics/task-statistics.js";
import type { NodeContext } from "../context/node-context.js";
import { readCurrent } from "./catch-up.js";

/**
 * Tasks inspected at the head of each lane. A retry that has just come due can be ahead of tasks that have
 * waited longer.
 */
const HEAD_TASKS = 8;
/** Maximum number of queues that are reported by name. */
const MAX_QUEUES = 10_000;
/** Maximum number of lines that are counted by type. */
const MAX_LINES = 20_000;
/** Queues, lanes or lines per round trip, so that neither Redis nor the event loop is blocked for long. */
const PAGE_SIZE = 250;
/** With more queues, a read could outlast a scrape. Callers then get the previous one. */
const MAX_AWAITED_QUEUES = 1_000;
/** The pause after such a read, as a multiple of its duration. A slow Redis is therefore read less often. */
const PAUSE_FACTOR = 5;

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
  readonly #node: NodeContext;
  #stored: StoredDepths | undefined;
  /** Infinity while a read in the background is in flight. */
  #nextRefreshMs = 0;
  /** The log index at which each queue was forgotten, until the stored depths are newer. */
  readonly #forgottenAt = new Map<string, number>();

  constructor(node: NodeContext) {
    this.#node = node;
  }

  /** A count that began before `index` would bring these queues back. */
  forgetQueues(names: readonly string[], index: number): void {
    for (const name of names) if (name !== OTHER) this.#forgottenAt.set(name, index);
  }

  /** The current depths. Redis is read only if it has changed. @throws RedisUnavailable */
  async read(): Promise<TaskDepths> {
    const { table } = this.#node.machine;
    const { index, all, queues: storedQueues } = await this.#storedDepths();
    for (const [name, at] of this.#forgottenAt) if (at <= index) this.#forgottenAt.delete(name);
    const queues = new Map([...storedQueues].filter(([name]) => !this.#forgottenAt.has(name)));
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
    const nowMs = this.#node.now();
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

  /** Counts the pending tasks of each type, over all queues. @throws RedisUnavailable */
  async pendingByType(): Promise<ReadonlyMap<string, number>> {
    const { reader } = this.#node.redis;
    const counts = new Map<string, number>();
    let after: string | undefined = "";
    for (let counted = 0; after !== undefined && counted < MAX_LINES; counted += PAGE_SIZE) {
      const lines: readonly string[] = await reader.pendingLines(after, PAGE_SIZE);
      if (lines.length === 0) break;
      const sizes = await reader.lineSizes(lines);
      for (const [at, { type }] of lines.map(parseLineName).entries())
        counts.set(type, (counts.get(type) ?? 0) + (sizes[at]?.[0] ?? 0));
      after = lines[PAGE_SIZE - 1];
    }
    return counts;
  }

  async #storedDepths(): Promise<StoredDepths> {
    const index = this.#node.redis.appliedWatch.appliedIndex;
    const stored = this.#stored;
    // Also read if Redis is behind. Otherwise the stale counts would be used throughout an outage.
    if (stored?.index === index && index >= this.#node.machine.appliedIndex) return stored;
    const refresh = async (): Promise<StoredDepths> =>
      (this.#stored = { index, ...(await readCurrent(this.#node, () => this.#readFromRedis())) });
    if (stored === undefined || stored.queues.size <= MAX_AWAITED_QUEUES) return refresh();
    const startMs = performance.now();
    if (startMs < this.#nextRefreshMs) return stored;
    this.#nextRefreshMs = Infinity;
    // After a failure, the next caller waits for its own read and gets the error.
    void refresh()
      .catch(() => (this.#stored = undefined))
      .finally(() => {
        const endMs = performance.now();
        this.#nextRefreshMs = endMs + PAUSE_FACTOR * (endMs - startMs);
      });
    return stored;
  }

  async #readFromRedis(): Promise<Omit<StoredDepths, "index">> {
    const { reader, queues } = this.#node.redis;
    const { table } = this.#node.machine;
    const pendingLanes = reader.pendingQueues();
    const [total, lanes] = await Promise.all([reader.counts(pendingLanes), pendingLanes]);
    // With too many queues, prefer those that need workers.
    const running = new Set(Array.from(table.tasks(), ({ assignment }) => assignment.queue));
    const named = total.queues
      .filter(({ name }) => name !== OTHER || total.queues.length <= MAX_QUEUES)
      .sort(
        (a, b) =>
          b.pending - a.pending || Number(running.has(b.name)) - Number(running.has(a.name)),
      )
      .slice(0, MAX_QUEUES);
    const names = named.map(({ name }) => name);
    const reported = new Set(names);
    const [counts, heads] = await Promise.all([
      inPages(names, (page) => queues.statusCounts(page)),
      this.#readHeads(lanes.filter(({ queue }) => reported.has(queue))),
    ]);
    const stored = new Map(
      named.map(({ name, pending }, position): [string, StoredDepth] => {
        const { scheduled = 0, dead = 0 } = counts[position] ?? {};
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
    const { reader } = this.#node.redis;
    const heads = await inPages(lanes, (page) => reader.pendingHeads(page, HEAD_TASKS));
    for (const { queue, type, runAtMs } of heads) {
      const { oldestMs = Infinity, types = [] } = found.get(queue) ?? {};
      found.set(queue, { oldestMs: Math.min(runAtMs, oldestMs), types: new Set([...types, type]) });
    }
    return found;
  }
}

async function inPages<Item, Result>(
  items: readonly Item[],
  read: (page: readonly Item[]) => Promise<readonly Result[]>,
): Promise<Result[]> {
  const results: Result[] = [];
  for (let at = 0; at < items.length; at += PAGE_SIZE)
    results.push(...(await read(items.slice(at, at + PAGE_SIZE))));
  return results;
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
