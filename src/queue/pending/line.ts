// A line is the set of pending tasks that share a queue, priority, type, labels and named limits, so the same workers
// can run all of them. This class decides which of its concurrency keys are in memory. `RoundRobin` orders those keys,
// `LineCache` holds their tasks, and `LineLoader` reads the rest from Redis.
//
// Invariant: a pending task is in its flow, or past that flow's cursor, or its key is evicted and a scan
// will find it. A paused key is always evicted, so that its backlog takes no memory from others.
// The exception is an ordered key, of which only the oldest unfinished task (its head) is loaded.
import { keyOf, type LineId, NO_KEY } from "../task/backlog-query.js";
import type { PendingTask } from "../task/pending-task.js";
import { COMPLETE, type Flow, UNREAD, RoundRobin } from "./round-robin.js";
import { LineCache, type LineContext } from "./line-cache.js";
import { LineLoader } from "./line-loader.js";

export class Line implements LineId {
  readonly queue: string;
  readonly priority: number;
  readonly type: string;
  readonly requires: readonly string[];
  readonly uses: LineId["uses"];
  readonly loader: LineLoader;
  readonly #context: LineContext;
  readonly #roundRobin: RoundRobin;
  readonly #cache: LineCache;
  /** Index of the newest entry that made one of its tasks pending. */
  #newestIndex = 0;
  /**
   * Whether the line was reopened, usually by a listing of the lines in Redis. Until then it may know only the tasks
   * added to it.
   */
  isListed = false;

  constructor(
    readonly name: string,
    id: LineId,
    context: LineContext,
  ) {
    this.queue = id.queue;
    this.priority = id.priority;
    this.type = id.type;
    this.requires = id.requires;
    this.uses = id.uses;
    this.#context = context;
    this.#roundRobin = new RoundRobin(context, () => context.markChanged(this));
    this.#cache = new LineCache(id, context, this.#roundRobin);
    this.loader = new LineLoader(name, id.queue, context, this.#cache);
  }

  /** Whether the line can be deleted without losing track of any task. */
  get isIdle(): boolean {
    return this.#cache.isEmpty && !this.loader.hasEvictedKeys;
  }

  /** Whether Redis has all its tasks. */
  get isApplied(): boolean {
    return this.#newestIndex <= this.#context.redisIndex;
  }

  get firstSequence(): number {
    return this.#roundRobin.first?.firstSequence ?? Infinity;
  }

  /** When the next key at its rate limit may start a task. */
  get wakesAtMs(): number {
    return this.#roundRobin.wakesAtMs;
  }

  /** Adds a task that the entry at `index` makes pending. */
  add(task: PendingTask, index: number): void {
    const cache = this.#cache;
    const key = keyOf(task);
    this.#newestIndex = Math.max(this.#newestIndex, index);
    this.#context.byId.set(task.id, task);
    if (cache.isOrdered(key)) {
      // Only Redis knows whether the task is the head of its key. See `redisReached`.
      if (!cache.evict(task, index)) this.loader.recordEviction(index);
      return;
    }
    const flow = cache.flows.get(key) ?? this.#admit(key);
    if (flow === undefined) {
      cache.evict(task, index);
      this.#recordEviction(key, index);
      return;
    }
    cache.insert(flow, task, index);
  }

  /** Adds a task that Redis reports as the head of its ordered key. */
  addHead(task: PendingTask): void {
    this.evictKey(keyOf(task));
    if (!this.#canAdmitKey) {
      this.loader.recordEviction(0);
      return;
    }
    const flow = this.#cache.open(keyOf(task), COMPLETE);
    this.#context.byId.set(task.id, task);
    flow.tasks.insert(task);
    this.#cache.update(flow);
  }

  remove(task: PendingTask): void {
    this.#cache.remove(task);
  }

  /** The flow whose turn it is. Blocks the keys before it that are at a limit. */
  nextFlow(nowMs: number): Flow | undefined {
    const roundRobin = this.#roundRobin;
    roundRobin.wake(nowMs);
    for (let flow = roundRobin.first; flow !== undefined; flow = roundRobin.first) {
      const untilMs = this.#context.gate.keyOpensAtMs(this.queue, flow.key, nowMs);
      if (untilMs <= nowMs) return flow;
      roundRobin.setState(flow, "blocked");
      // Keys at their concurrency limit stay in memory, because the running tasks limit their number.
      if (untilMs === Infinity && !this.#isPaused(flow.key)) continue;
      if (untilMs < Infinity && this.#cache.canThrottleKey) roundRobin.throttle(flow, untilMs);
      else this.#evictFlow(flow, untilMs);
    }
    return undefined;
  }

  /** The key's place in the round robin, or 0 if the key is not ready. */
  ticketOf(key: string): number {
    const flow = this.#cache.flows.get(key);
    return flow?.state === "ready" ? flow.ticket : 0;
  }

  /** The key's oldest task, if the key is ready. */
  firstOf(key: string): PendingTask | undefined {
    const flow = this.#cache.flows.get(key);
    return flow?.state === "ready" ? flow.tasks.first() : undefined;
  }

  /** Moves the key to the back of the round robin. `startedHere` is false if it used its turn in another line. */
  endTurn(key: string, startedHere: boolean): void {
    const cache = this.#cache;
    const flow = cache.flows.get(key);
    if (flow === undefined || flow.state === "blocked") return;
    if (startedHere && key !== NO_KEY) {
      const { loader } = this;
      loader.isOversubscribed ||= loader.hasEvictedKeys && cache.activeKeys >= cache.maxKeys;
      if (loader.isOversubscribed) {
        this.#evictFlow(flow);
        return;
      }
    }
    if (flow.state === "ready") this.#roundRobin.setState(flow, "ready");
  }

  /** Unblocks a key that may no longer be at its limit. */
  unblock(key: string): void {
    const flow = this.#cache.flows.get(key);
    if (flow !== undefined) this.#roundRobin.unblock(flow);
  }

  /** Examines a key again after a change to its own settings. It may be evicted. */
  keyChanged(key: string): void {
    this.unblock(key);
    this.loader.handleLimitChange(this.#newestIndex);
  }

  /** Unblocks all keys after a change to the per-key limits. */
  unblockAll(): void {
    this.#roundRobin.wake(Infinity);
    for (const flow of this.#cache.flows.values()) this.#roundRobin.unblock(flow);
    this.loader.handleLimitChange(this.#newestIndex);
  }

  /** Evicts the key, unless its first task is older than `fromSequence`. */
  evictKey(key: string, fromSequence = 0): void {
    const flow = this.#cache.flows.get(key);
    if (flow !== undefined && flow.firstSequence >= fromSequence) this.#evictFlow(flow);
  }

  evictAllKeys(): void {
    for (const flow of this.#cache.flows.values()) if (flow.key !== NO_KEY) this.#evictFlow(flow);
    this.loader.recordEviction(this.#newestIndex);
  }

  /** Shrinks the cache to `capacity` tasks, by default the line's current share. */
  trim(capacity = this.#cache.capacity): void {
    const cache = this.#cache;
    for (const flow of cache.flows.values()) {
      const isExcess = capacity === 0 || cache.flows.size > 2 * cache.maxKeys;
      if (isExcess && flow.key !== NO_KEY) this.#evictFlow(flow);
      else {
        cache.truncate(flow, Math.min(capacity, cache.flowCapacity));
        cache.update(flow);
      }
    }
  }

  /** Reads the line again from its beginning, because Redis may have unknown tasks anywhere in it. */
  reopen(): void {
    const cache = this.#cache;
    this.loader.requestScan();
    if (!cache.flows.has(NO_KEY)) cache.open(NO_KEY, UNREAD);
    for (const flow of cache.flows.values()) {
      if (cache.isOrdered(flow.key)) continue;
      flow.cursor = UNREAD;
      flow.exhaustedIndex = -1;
      cache.update(flow);
    }
  }

  /**
   * Call after Redis has applied more entries. Passes the newly applied tasks of ordered keys to `checkHead`.
   */
  redisReached(checkHead: (task: PendingTask) => void): void {
    const needsReload = this.#cache.dropApplied(checkHead);
    this.loader.redisReached();
    if (needsReload) this.reopen();
  }

  /** Whether a key may join the round robin directly, without waiting for a scan. */
  get #canAdmitKey(): boolean {
    const { capacity, maxKeys, activeKeys } = this.#cache;
    const limit = this.loader.hasEvictedKeys ? maxKeys / 2 : maxKeys;
    return capacity > 0 && !this.loader.isOversubscribed && activeKeys < limit;
  }

  /** Opens a flow for the key if there is space. Tasks without a key always get one. */
  #admit(key: string): Flow | undefined {
    if (key === NO_KEY) return this.#cache.open(key, COMPLETE);
    if (!this.#canAdmitKey || this.#isPaused(key)) return undefined;
    return this.#cache.open(key, this.loader.hasEvictedKeys ? UNREAD : COMPLETE);
  }

  #evictFlow(flow: Flow, untilMs = 0): void {
    this.#cache.truncate(flow, 0);
    this.#cache.close(flow);
    this.#recordEviction(flow.key, flow.newestIndex, untilMs);
  }

  #recordEviction(key: string, index: number, untilMs = 0): void {
    if (this.#isPaused(key)) this.loader.hasPausedKeys = true;
    else this.loader.recordEviction(index, untilMs);
  }

  #isPaused(key: string): boolean {
    return this.#context.gate.isKeyPaused(this.queue, key);
  }
}
