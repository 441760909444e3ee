// The part of one line that is in memory: the oldest tasks of each of its flows, within the line's capacity.
// Newer tasks are evicted, and are read back from Redis when their flow runs low.
//
// Redis lags behind the leader's proposals. An evicted task therefore stays in a buffer until Redis has applied
// its entry, and every read is merged with that buffer.
import type { QueueGates } from "../controls/queue-gates.js";
import { type FlowPage, keyOf, type LineId, NO_KEY } from "../task/backlog-query.js";
import {
  adjacentPlace,
  placeOf,
  pendingFromRedis,
  type PendingTask,
} from "../task/pending-task.js";
import { COMPLETE, Flow, type RoundRobin, type TicketCounter } from "./round-robin.js";

/** A line may hold one active key for every this many tasks of its capacity. */
const TASKS_PER_KEY = 5;
const MIN_KEYS = 4;
const MIN_FLOW_CAPACITY = 2;

/** The state that all lines of a leader share. */
export interface LineContext extends TicketCounter {
  readonly gate: QueueGates;
  /** The tasks in memory, by ID. */
  readonly byId: Map<string, PendingTask>;
  /** See `PendingLimits.lowWater`. */
  readonly lowWater: number;
  /** Tasks that a line may hold unless it is paused. */
  readonly capacity: () => number;
  /** Call when the next task of a line may have changed. */
  readonly markChanged: (line: LineId) => void;
  /** The log index that reads of Redis reflect. */
  redisIndex: number;
}

export class LineCache {
  readonly #line: LineId;
  readonly #context: LineContext;
  readonly #roundRobin: RoundRobin;
  readonly #flows = new Map<string, Flow>();
  /** Flows that need a read. The loader removes them. */
  readonly lowFlows = new Set<Flow>();
  /** Evicted tasks that Redis does not have yet, with the index of their entry. */
  readonly #unapplied = new Map<string, { readonly task: PendingTask; readonly index: number }>();
  /** Index of the newest entry with a task that did not fit into `#unapplied`. 0 once Redis has applied it. */
  #overflowIndex = 0;

  constructor(line: LineId, context: LineContext, roundRobin: RoundRobin) {
    this.#line = line;
    this.#context = context;
    this.#roundRobin = roundRobin;
  }

  /** The flows in memory, by key. */
  get flows(): ReadonlyMap<string, Flow> {
    return this.#flows;
  }

  get isEmpty(): boolean {
    return this.#flows.size === 0 && this.#unapplied.size === 0;
  }

  /** Tasks that the line may hold. */
  get capacity(): number {
    const { queue, type } = this.#line;
    return this.#context.gate.isPaused(queue, type) ? 0 : this.#context.capacity();
  }

  /** Tasks that one flow may hold. */
  get flowCapacity(): number {
    const { capacity } = this;
    const share = Math.floor(capacity / Math.max(1, this.#flows.size));
    return Math.min(capacity, Math.max(MIN_FLOW_CAPACITY, share));
  }

  /** The limit on active keys, and separately on throttled ones. */
  get maxKeys(): number {
    return Math.max(MIN_KEYS, Math.floor(this.capacity / TASKS_PER_KEY));
  }

  /** Keys in memory that are not at a per-key limit. */
  get activeKeys(): number {
    return this.#flows.size - this.#roundRobin.blockedCount;
  }

  /** Whether one more key may wait in memory for its rate limit. */
  get canThrottleKey(): boolean {
    return this.#roundRobin.throttledCount < this.maxKeys;
  }

  /** Whether the key's tasks run strictly in order. Only its head, the oldest unfinished task, is cached. */
  isOrdered(key: string): boolean {
    return key !== NO_KEY && this.#context.gate.isOrdered(this.#line.queue);
  }

  open(key: string, cursor: number): Flow {
    const flow = new Flow(key, cursor);
    this.#flows.set(key, flow);
    return flow;
  }

  close(flow: Flow): void {
    this.#roundRobin.setState(flow, "closed");
    this.#flows.delete(flow.key);
    this.lowFlows.delete(flow);
  }

  /** Adds a task that the entry at `index` makes pending. It is evicted if older tasks may be in Redis. */
  insert(flow: Flow, task: PendingTask, index: number): void {
    flow.newestIndex = Math.max(flow.newestIndex, index);
    if (placeOf(task) > flow.cursor) this.evict(task, index);
    else {
      flow.tasks.insert(task);
      this.truncate(flow, this.flowCapacity);
    }
    this.update(flow);
  }

  remove(task: PendingTask): void {
    this.#context.byId.delete(task.id);
    const flow = this.#flows.get(keyOf(task));
    if (flow?.tasks.remove(placeOf(task)) === true) this.update(flow);
    else this.#unapplied.delete(task.id);
  }

  /** Adds a page of tasks from Redis and advances the flow's cursor. */
  fill(flow: Flow, { tasks, hasMore }: FlowPage, isTaken: (id: string) => boolean): void {
    const { byId, redisIndex } = this.#context;
    for (const stored of tasks) {
      flow.cursor = placeOf(stored);
      if (byId.has(stored.id) || isTaken(stored.id)) continue;
      const task = pendingFromRedis(stored);
      byId.set(task.id, task);
      flow.tasks.insert(task);
    }
    if (this.isOrdered(flow.key) || (!hasMore && this.#overflowIndex === 0)) flow.cursor = COMPLETE;
    else if (!hasMore) flow.exhaustedIndex = redisIndex;
  }

  /** Returns buffered tasks to their flows, if the cursors have passed them. */
  mergeUnapplied(): void {
    for (const { task, index } of this.#unapplied.values()) {
      const flow = this.#flows.get(keyOf(task));
      if (flow === undefined || placeOf(task) > flow.cursor || this.isOrdered(flow.key)) continue;
      this.#unapplied.delete(task.id);
      flow.newestIndex = Math.max(flow.newestIndex, index);
      flow.tasks.insert(task);
    }
  }

  /**
   * Drops the buffered tasks that Redis now has, and passes those of ordered keys to `checkHead`.
   *
   * @returns true if Redis now has the tasks that overflowed the buffer, so the line must be read again
   */
  dropApplied(checkHead: (task: PendingTask) => void): boolean {
    const { redisIndex, byId } = this.#context;
    for (const { task, index } of this.#unapplied.values()) {
      if (index > redisIndex) continue;
      this.#unapplied.delete(task.id);
      byId.delete(task.id);
      if (this.isOrdered(keyOf(task))) checkHead(task);
    }
    if (this.#overflowIndex === 0 || this.#overflowIndex > redisIndex) return false;
    this.#overflowIndex = 0;
    return true;
  }

  /** Evicts the newest tasks of the flow until it has at most `size`. */
  truncate(flow: Flow, size: number): void {
    while (flow.tasks.size > size) {
      const task = flow.tasks.pop();
      if (task === undefined) return;
      if (placeOf(task) <= flow.cursor) flow.cursor = adjacentPlace(placeOf(task), -1);
      flow.exhaustedIndex = -1;
      this.evict(task, flow.newestIndex);
    }
  }

  /**
   * Evicts a task that is in Redis once the entry at `index` is applied. Returns whether it is buffered until
   * then.
   */
  evict(task: PendingTask, index: number): boolean {
    if (index > this.#context.redisIndex) {
      if (this.#unapplied.size < this.capacity) {
        this.#unapplied.set(task.id, { task, index });
        return true;
      }
      this.#overflowIndex = Math.max(this.#overflowIndex, index);
    }
    this.#context.byId.delete(task.id);
    return false;
  }

  /** Updates the flow's state and whether it needs a read. Call it after changing its tasks or cursor. */
  update(flow: Flow): void {
    this.#context.markChanged(this.#line);
    const { size } = flow.tasks;
    if (size === 0 && flow.cursor === COMPLETE) {
      this.close(flow);
      return;
    }
    const first = flow.tasks.first();
    const isPastCursor = first === undefined || placeOf(first) > flow.cursor;
    // After a reload, Redis may have unread tasks that precede a listed one.
    const canStart = first !== undefined && !(isPastCursor && first.place !== undefined);
    if (canStart && flow.state === "empty") this.#roundRobin.setState(flow, "ready");
    if (!canStart && flow.state === "ready") this.#roundRobin.setState(flow, "empty");
    if (flow.cursor === COMPLETE) return;
    const lowWater = Math.min(this.#context.lowWater, this.flowCapacity / 2);
    if (size <= lowWater || isPastCursor) this.lowFlows.add(flow);
  }
}
