// Plans the Redis reads of one line and loads their results into its cache. A read refills the flows that are
// low, and continues the scan for evicted keys: those that have pending tasks in Redis but no flow in memory.
import { taskSequence } from "../state/committed-entry.js";
import { type FlowQuery, type LinePage, type LineQuery, NO_KEY } from "../task/backlog-query.js";
import { type Flow, UNREAD } from "./round-robin.js";
import type { LineCache, LineContext } from "./line-cache.js";

/** Minimum tasks to read for one flow, even if other flows must then wait for the next read. */
const MIN_FLOW_READ = 16;
/** The pause after a scan, per item that it could not use. This limits the Redis time spent on such items. */
export const PAUSE_PER_SKIP_MS = 0.05;

/** One pass over the line's keys in Redis, in key order. */
interface Scan {
  afterKey: string;
  /**
   * Later tasks wait for the next scan. Otherwise a stream of ascending keys would keep this scan from
   * finishing.
   */
  readonly beforeSequence: number;
  runnableKeys: number;
  blockedKeys: number;
}

export class LineLoader {
  readonly #lineName: string;
  readonly #queue: string;
  readonly #context: LineContext;
  readonly #cache: LineCache;
  #scan: Scan | undefined;
  /** When an evicted key may next be runnable. */
  #scanDueMs = Infinity;
  #scanPausedUntilMs = 0;
  /** Index of the newest entry with a task of an evicted key. 0 once Redis has applied it. */
  #evictedIndex = 0;
  /**
   * More keys are runnable than fit in memory. Each is evicted after its turn, and scans provide the round
   * robin. The line sets this, and a scan that finds few enough keys clears it.
   */
  isOversubscribed = false;
  /**
   * A paused key may have tasks, which cause no scan until its settings change. Only such a change clears this: a scan
   * can miss the key, because Redis lags behind.
   */
  hasPausedKeys = false;

  constructor(lineName: string, queue: string, context: LineContext, cache: LineCache) {
    this.#lineName = lineName;
    this.#queue = queue;
    this.#context = context;
    this.#cache = cache;
  }

  get hasEvictedKeys(): boolean {
    const awaitsScan = this.#scanDueMs < Infinity || this.#evictedIndex > 0;
    return this.#scan !== undefined || awaitsScan || this.hasPausedKeys;
  }

  /**
   * Schedules a scan for an evicted key. Its tasks are in Redis once the entry at `index` is applied, and may
   * run at `dueMs`.
   */
  recordEviction(index: number, dueMs = 0): void {
    this.#scanDueMs = Math.min(this.#scanDueMs, dueMs);
    if (index > this.#context.redisIndex) this.#evictedIndex = Math.max(this.#evictedIndex, index);
  }

  requestScan(): void {
    this.#scanDueMs = 0;
  }

  /**
   * Scans again after a change to the limits of keys, because an evicted key may now be runnable.
   * @param index the newest entry that may have a task of such a key
   */
  handleLimitChange(index: number): void {
    if (this.hasEvictedKeys) this.recordEviction(index);
    this.hasPausedKeys = false;
    this.#scanPausedUntilMs = 0;
  }

  /** Call after Redis has applied more entries, which may contain tasks of evicted keys. */
  redisReached(): void {
    if (this.#evictedIndex > 0) this.requestScan();
    if (this.#evictedIndex <= this.#context.redisIndex) this.#evictedIndex = 0;
  }

  needsRead(nowMs: number): boolean {
    return (this.#hasUnreadLowFlow() || this.#needsScan(nowMs)) && this.#cache.capacity > 0;
  }

  /** Plans a read of about `maxTasks` tasks. Pass the result to `load`. */
  planRead(maxTasks: number, nowMs: number): LineQuery {
    const { redisIndex, gate } = this.#context;
    const cache = this.#cache;
    const share = Math.max(MIN_FLOW_READ, Math.floor(maxTasks / Math.max(1, cache.lowFlows.size)));
    const limit = Math.min(Math.ceil(cache.flowCapacity / 2), share, maxTasks);
    const flows: FlowQuery[] = [];
    for (const { key, cursor, exhaustedIndex } of cache.lowFlows) {
      if (flows.length * limit >= maxTasks) break;
      if (exhaustedIndex < redisIndex) flows.push({ key, afterSequence: cursor, limit });
    }
    const query = { line: this.#lineName, ordered: gate.isOrdered(this.#queue), flows };
    if (!this.#needsScan(nowMs)) return query;
    if (this.#scan === undefined) {
      const beforeSequence = taskSequence(redisIndex + 1, 0);
      this.#scan = { afterKey: NO_KEY, beforeSequence, runnableKeys: 0, blockedKeys: 0 };
      this.#scanDueMs = Infinity;
    }
    const keyLimit = Math.min(Math.ceil(maxTasks / 2), cache.maxKeys - cache.activeKeys);
    return { ...query, scan: { afterKey: this.#scan.afterKey, limit: keyLimit } };
  }

  /**
   * Loads the result of a read into the cache.
   * @param isTaken whether an entry that Redis has not applied yet assigns or cancels the task
   */
  load(query: LineQuery, page: LinePage, isTaken: (id: string) => boolean, nowMs: number): void {
    const cache = this.#cache;
    if (cache.capacity === 0 || query.ordered !== this.#context.gate.isOrdered(this.#queue)) return;
    const refilledFlows = query.flows.flatMap(({ key, afterSequence }, position) => {
      const [flow, flowPage] = [cache.flows.get(key), page.flows[position]];
      // If tasks were evicted during the read, loading the page would leave a gap.
      if (flow?.cursor !== afterSequence || flowPage === undefined) return [];
      cache.fill(flow, flowPage, isTaken);
      return flow;
    });
    const scannedFlows = this.#loadScan(query, page, isTaken, nowMs);
    cache.mergeUnapplied();
    for (const flow of [...refilledFlows, ...scannedFlows]) {
      cache.truncate(flow, cache.flowCapacity);
      cache.lowFlows.delete(flow);
      cache.update(flow);
    }
    // These keys may be evicted again after one turn, so reading ahead for them would be wasted.
    if (this.#scan === undefined && !this.isOversubscribed) return;
    for (const flow of scannedFlows) if (flow.tasks.size > 0) cache.lowFlows.delete(flow);
  }

  /** Opens a flow for each scanned key that can use one, and returns those flows. */
  #loadScan(
    query: LineQuery,
    page: LinePage,
    isTaken: (id: string) => boolean,
    nowMs: number,
  ): Flow[] {
    const cache = this.#cache;
    const scan = this.#scan;
    if (scan === undefined || query.scan === undefined) return [];
    const scannedFlows: Flow[] = [];
    for (const flowPage of page.scanned) {
      const { key } = flowPage;
      const [first] = flowPage.tasks;
      scan.afterKey = key;
      const opensAtMs = this.#context.gate.keyOpensAtMs(this.#queue, key, nowMs);
      const isRateLimited = opensAtMs > nowMs && opensAtMs < Infinity;
      const isPaused = this.#context.gate.isKeyPaused(this.#queue, key);
      if (first === undefined || isRateLimited || isPaused) scan.blockedKeys += 1;
      else scan.runnableKeys += 1;
      if (first === undefined || cache.flows.has(key)) continue;
      const staysEvicted = isRateLimited && !cache.canThrottleKey;
      if (isPaused) this.hasPausedKeys = true;
      else if (staysEvicted) this.#scanDueMs = Math.min(this.#scanDueMs, opensAtMs);
      else if (first.sequence >= scan.beforeSequence) this.requestScan();
      else {
        const flow = cache.open(key, UNREAD);
        cache.fill(flow, flowPage, isTaken);
        scannedFlows.push(flow);
      }
    }
    if (page.scanned.length < query.scan.limit) {
      this.#scan = undefined;
      this.#scanPausedUntilMs = nowMs + Math.floor(scan.blockedKeys * PAUSE_PER_SKIP_MS);
      if (scan.runnableKeys < cache.maxKeys) this.isOversubscribed = false;
    }
    return scannedFlows;
  }

  #hasUnreadLowFlow(): boolean {
    const { lowFlows } = this.#cache;
    if (lowFlows.size === 0) return false;
    for (const flow of lowFlows) if (flow.exhaustedIndex < this.#context.redisIndex) return true;
    return false;
  }

  #needsScan(nowMs: number): boolean {
    const isDue = nowMs >= Math.max(this.#scanDueMs, this.#scanPausedUntilMs);
    if (this.#scan === undefined && !isDue) return false;
    const { activeKeys, maxKeys } = this.#cache;
    return activeKeys < (this.isOversubscribed ? maxKeys / 2 : maxKeys);
  }
}
