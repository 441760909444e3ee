// The leader's window on one line: the pending tasks that share a queue, priority, type and labels.
//
// Invariant: a pending task is in its flow, or past that flow's cursor, or its key is hidden and a scan
// will find it. The exception is an ordered key, of which only the head is ever loaded.
//
// Redis lags behind the leader's proposals. A task that is in no flow therefore stays in `#unwritten`
// until Redis has it, and every read is merged with those tasks.
import type { QueueGate } from "../controls/queue-gates.js";
import { taskSequence } from "../state/committed-entry.js";
import {
  type FlowPage,
  type FlowQuery,
  keyOf,
  type LineId,
  type LinePage,
  type LineQuery,
  NO_KEY,
} from "../task/backlog-query.js";
import { pendingFromRedis, type PendingTask } from "../task/pending-task.js";
import { COMPLETE, Flow, Rotation, UNREAD } from "./flow.js";
import { HeadHeap } from "./head-heap.js";

/** A line holds one active key for this many tasks of its capacity. */
const TASKS_PER_KEY = 5;
const MIN_KEYS = 4;
const MIN_FLOW_DEPTH = 2;
/** Tasks worth reading for one flow, even if other flows then wait for the next read. */
const MIN_FLOW_READ = 16;
/** The pause after a scan for each item that it could not use. Limits Redis time spent on such items. */
export const PAUSE_PER_SKIP_MS = 0.05;

/** What the lines of a leader share. */
export interface LineContext {
  readonly gate: QueueGate;
  /** The tasks in memory, by ID. */
  readonly byId: Map<string, PendingTask>;
  readonly lowWater: number;
  /** Tasks that a line may hold unless it is paused. */
  readonly capacity: () => number;
  /** The log index that reads of Redis reflect. */
  redisIndex: number;
  lastTicket: number;
}

/** One pass over the line's keys in Redis, in key order. */
interface Scan {
  afterKey: string;
  /** Later tasks wait for the next scan. Otherwise a stream of ascending keys would never let this one end. */
  readonly beforeSequence: number;
  runnableKeys: number;
  blockedKeys: number;
}

export class Line implements LineId {
  readonly queue: string;
  readonly priority: number;
  readonly type: string;
  readonly requires: readonly string[];
  readonly #context: LineContext;
  readonly #flows = new Map<string, Flow>();
  readonly #rotation = new Rotation();
  /** Flows that need a read. */
  readonly #low = new Set<Flow>();
  /** Flows at their rate limit. May still list flows that were closed. */
  readonly #sleeping = new HeadHeap<{ flow: Flow; untilMs: number }>(
    [],
    (a, b) => a.untilMs < b.untilMs,
  );
  #blockedFlows = 0;
  readonly #unwritten = new Map<string, { readonly task: PendingTask; readonly index: number }>();
  /** The newest entry with a task that did not fit into `#unwritten`; 0 once Redis has it. */
  #droppedIndex = 0;
  /** The newest entry with a task of a hidden key; 0 once Redis has it. */
  #hiddenIndex = 0;
  #newestIndex = 0;
  #scan: Scan | undefined;
  /** When a hidden key may next be runnable. */
  #scanDueMs = Infinity;
  #scanPausedUntilMs = 0;
  /** More keys are runnable than fit. Each is hidden after its turn, and scans provide the rotation. */
  #isOverfull = false;
  /** Whether a listing of Redis has reopened it. Until then it may know only the tasks added to it. */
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
    this.#context = context;
  }

  /** Whether it can be deleted without losing anything. */
  get isIdle(): boolean {
    return this.#flows.size === 0 && this.#unwritten.size === 0 && !this.#hasHiddenKeys;
  }

  /** Whether Redis has all its tasks. */
  get isWritten(): boolean {
    return this.#newestIndex <= this.#context.redisIndex;
  }

  get firstSequence(): number {
    return this.#rotation.first?.firstSequence ?? Infinity;
  }

  /** When the next key at its rate limit may start a task. */
  get wakesAtMs(): number {
    return this.#sleeping.first()?.untilMs ?? Infinity;
  }

  /** The entry at `index` makes the task pending. */
  add(task: PendingTask, index: number): void {
    const key = keyOf(task);
    this.#newestIndex = Math.max(this.#newestIndex, index);
    this.#context.byId.set(task.id, task);
    if (this.#isOrdered(key)) {
      // Only Redis knows whether it is the head of its key: see `redisReached`.
      if (!this.#evict(task, index)) this.#noteHidden(index);
      return;
    }
    const flow = this.#flows.get(key) ?? this.#admit(key);
    if (flow === undefined) {
      this.#evict(task, index);
      this.#noteHidden(index);
      return;
    }
    flow.newestIndex = Math.max(flow.newestIndex, index);
    if (task.sequence > flow.cursor) this.#evict(task, index);
    else {
      flow.tasks.insert(task);
      this.#trimFlow(flow, this.#depth);
    }
    this.#update(flow);
  }

  /** Adds a task that Redis reports as the head of its ordered key. */
  addHead(task: PendingTask): void {
    this.hideKey(keyOf(task));
    if (!this.#hasRoom) {
      this.#noteHidden(0);
      return;
    }
    const flow = this.#open(keyOf(task), COMPLETE);
    this.#context.byId.set(task.id, task);
    flow.tasks.insert(task);
    this.#update(flow);
  }

  remove(task: PendingTask): void {
    this.#context.byId.delete(task.id);
    const flow = this.#flows.get(keyOf(task));
    if (flow?.tasks.remove(task.sequence) === true) this.#update(flow);
    else this.#unwritten.delete(task.id);
  }

  /** The flow whose turn it is. Blocks the keys before it that are at a limit. */
  nextFlow(nowMs: number): Flow | undefined {
    this.#wakeSleepers(nowMs);
    for (let flow = this.#rotation.first; flow !== undefined; flow = this.#rotation.first) {
      const untilMs = this.#context.gate.keyOpensAtMs(this.queue, flow.key, nowMs);
      if (untilMs <= nowMs) return flow;
      this.#setState(flow, "blocked");
      // Keys at their concurrency limit stay in memory: the running tasks bound their number.
      if (untilMs === Infinity) continue;
      if (this.#sleeping.size < this.#maxKeys) this.#sleeping.push({ flow, untilMs });
      else this.#hide(flow, untilMs);
    }
    return undefined;
  }

  /** The key's oldest task, if the key is in the rotation. */
  firstOf(key: string): PendingTask | undefined {
    const flow = this.#flows.get(key);
    return flow?.state === "ready" ? flow.tasks.first() : undefined;
  }

  /** Moves the key to the end of the rotation. `startedHere` is false if it used its turn in another line. */
  endTurn(key: string, startedHere: boolean): void {
    const flow = this.#flows.get(key);
    if (flow === undefined || flow.state === "blocked") return;
    if (startedHere && key !== NO_KEY) {
      this.#isOverfull ||= this.#hasHiddenKeys && this.#activeKeys >= this.#maxKeys;
      if (this.#isOverfull) {
        this.#hide(flow);
        return;
      }
    }
    if (flow.state === "ready") this.#setState(flow, "ready");
  }

  /** The key may no longer be at its limit. */
  unblock(key: string): void {
    const flow = this.#flows.get(key);
    if (flow?.state !== "blocked") return;
    this.#setState(flow, flow.tasks.size > 0 ? "ready" : "empty");
  }

  /** The per-key limits have changed. */
  unblockAll(): void {
    this.#wakeSleepers(Infinity);
    for (const key of this.#flows.keys()) this.unblock(key);
    if (this.#hasHiddenKeys) this.#scanDueMs = 0;
    this.#scanPausedUntilMs = 0;
  }

  /** Leaves the key to Redis, unless its first task is older than `fromSequence`. */
  hideKey(key: string, fromSequence = 0): void {
    const flow = this.#flows.get(key);
    if (flow !== undefined && flow.firstSequence >= fromSequence) this.#hide(flow);
  }

  hideAllKeys(): void {
    for (const flow of this.#flows.values()) if (flow.key !== NO_KEY) this.#hide(flow);
    this.#noteHidden(this.#newestIndex);
  }

  /** Shrinks the window to `capacity` tasks, by default the line's current share. */
  trim(capacity = this.#capacity): void {
    for (const flow of this.#flows.values()) {
      const isExcess = capacity === 0 || this.#flows.size > 2 * this.#maxKeys;
      if (isExcess && flow.key !== NO_KEY) this.#hide(flow);
      else {
        this.#trimFlow(flow, Math.min(capacity, this.#depth));
        this.#update(flow);
      }
    }
  }

  /** Redis may have unknown tasks anywhere in the line. */
  reopen(): void {
    this.#scanDueMs = 0;
    if (!this.#flows.has(NO_KEY)) this.#open(NO_KEY, UNREAD);
    for (const flow of this.#flows.values()) {
      if (this.#isOrdered(flow.key)) continue;
      flow.cursor = UNREAD;
      flow.exhaustedIndex = -1;
      this.#update(flow);
    }
  }

  /** Forgets the tasks that Redis now has, and passes those of ordered keys to `checkHead`. */
  redisReached(checkHead: (task: PendingTask) => void): void {
    const { redisIndex, byId } = this.#context;
    for (const { task, index } of this.#unwritten.values()) {
      if (index > redisIndex) continue;
      this.#unwritten.delete(task.id);
      byId.delete(task.id);
      if (this.#isOrdered(keyOf(task))) checkHead(task);
    }
    if (this.#hiddenIndex > 0) this.#scanDueMs = 0;
    if (this.#hiddenIndex <= redisIndex) this.#hiddenIndex = 0;
    if (this.#droppedIndex > 0 && this.#droppedIndex <= redisIndex) {
      this.#droppedIndex = 0;
      this.reopen();
    }
  }

  needsRead(nowMs: number): boolean {
    if (this.#capacity === 0) return false;
    for (const flow of this.#low) if (flow.exhaustedIndex < this.#context.redisIndex) return true;
    return this.#needsScan(nowMs);
  }

  /** Plans a read of about `maxTasks` tasks. Pass the result to `load`. */
  planRead(maxTasks: number, nowMs: number): LineQuery {
    const { redisIndex, gate } = this.#context;
    const share = Math.max(MIN_FLOW_READ, Math.floor(maxTasks / Math.max(1, this.#low.size)));
    const limit = Math.min(Math.ceil(this.#depth / 2), share, maxTasks);
    const flows: FlowQuery[] = [];
    for (const { key, cursor, exhaustedIndex } of this.#low) {
      if (flows.length * limit >= maxTasks) break;
      if (exhaustedIndex < redisIndex) flows.push({ key, afterSequence: cursor, limit });
    }
    const query = { line: this.name, ordered: gate.isOrdered(this.queue), flows };
    if (!this.#needsScan(nowMs)) return query;
    if (this.#scan === undefined) {
      const beforeSequence = taskSequence(redisIndex + 1, 0);
      this.#scan = { afterKey: NO_KEY, beforeSequence, runnableKeys: 0, blockedKeys: 0 };
      this.#scanDueMs = Infinity;
    }
    const keys = Math.min(Math.ceil(maxTasks / 2), this.#maxKeys - this.#activeKeys);
    return { ...query, scan: { afterKey: this.#scan.afterKey, limit: keys } };
  }

  /** @param isTaken whether an entry that Redis lacks has assigned or cancelled the task */
  load(query: LineQuery, page: LinePage, isTaken: (id: string) => boolean, nowMs: number): void {
    if (this.#capacity === 0 || query.ordered !== this.#context.gate.isOrdered(this.queue)) return;
    const refilled = query.flows.flatMap(({ key, afterSequence }, at) => {
      const [flow, read] = [this.#flows.get(key), page.flows[at]];
      // If tasks were evicted during the read, it would leave a gap.
      if (flow?.cursor !== afterSequence || read === undefined) return [];
      this.#fill(flow, read, isTaken);
      return flow;
    });
    const found = this.#loadScan(query, page, isTaken, nowMs);
    this.#mergeUnwritten();
    for (const flow of [...refilled, ...found]) {
      this.#trimFlow(flow, this.#depth);
      this.#low.delete(flow);
      this.#update(flow);
    }
    // These keys may be hidden again after one turn, so reading ahead for them would be wasted.
    if (this.#scan === undefined && !this.#isOverfull) return;
    for (const flow of found) if (flow.tasks.size > 0) this.#low.delete(flow);
  }

  #loadScan(
    query: LineQuery,
    page: LinePage,
    isTaken: (id: string) => boolean,
    nowMs: number,
  ): Flow[] {
    const scan = this.#scan;
    if (scan === undefined || query.scan === undefined) return [];
    const found: Flow[] = [];
    for (const read of page.scanned) {
      const {
        key,
        tasks: [first],
      } = read;
      scan.afterKey = key;
      const opensAtMs = this.#context.gate.keyOpensAtMs(this.queue, key, nowMs);
      const isRateLimited = opensAtMs > nowMs && opensAtMs < Infinity;
      if (first === undefined || isRateLimited) scan.blockedKeys += 1;
      else scan.runnableKeys += 1;
      if (first === undefined || this.#flows.has(key)) continue;
      const cannotSleep = isRateLimited && this.#sleeping.size >= this.#maxKeys;
      if (cannotSleep) this.#scanDueMs = Math.min(this.#scanDueMs, opensAtMs);
      else if (first.sequence >= scan.beforeSequence) this.#scanDueMs = 0;
      else {
        const flow = this.#open(key, UNREAD);
        this.#fill(flow, read, isTaken);
        found.push(flow);
      }
    }
    if (page.scanned.length < query.scan.limit) {
      this.#scan = undefined;
      this.#scanPausedUntilMs = nowMs + Math.floor(scan.blockedKeys * PAUSE_PER_SKIP_MS);
      if (scan.runnableKeys < this.#maxKeys) this.#isOverfull = false;
    }
    return found;
  }

  #fill(flow: Flow, { tasks, hasMore }: FlowPage, isTaken: (id: string) => boolean): void {
    const { byId, redisIndex } = this.#context;
    for (const stored of tasks) {
      flow.cursor = stored.sequence;
      if (byId.has(stored.id) || isTaken(stored.id)) continue;
      const task = pendingFromRedis(stored);
      byId.set(task.id, task);
      flow.tasks.insert(task);
    }
    if (this.#isOrdered(flow.key) || (!hasMore && this.#droppedIndex === 0)) flow.cursor = COMPLETE;
    else if (!hasMore) flow.exhaustedIndex = redisIndex;
  }

  #mergeUnwritten(): void {
    for (const { task, index } of this.#unwritten.values()) {
      const flow = this.#flows.get(keyOf(task));
      if (flow === undefined || task.sequence > flow.cursor || this.#isOrdered(flow.key)) continue;
      this.#unwritten.delete(task.id);
      flow.newestIndex = Math.max(flow.newestIndex, index);
      flow.tasks.insert(task);
    }
  }

  get #capacity(): number {
    return this.#context.gate.isPaused(this.queue) ? 0 : this.#context.capacity();
  }

  /** Tasks that one flow may hold. */
  get #depth(): number {
    const capacity = this.#capacity;
    const share = Math.floor(capacity / Math.max(1, this.#flows.size));
    return Math.min(capacity, Math.max(MIN_FLOW_DEPTH, share));
  }

  get #maxKeys(): number {
    return Math.max(MIN_KEYS, Math.floor(this.#capacity / TASKS_PER_KEY));
  }

  get #activeKeys(): number {
    return this.#flows.size - this.#blockedFlows;
  }

  get #hasHiddenKeys(): boolean {
    return this.#scan !== undefined || this.#scanDueMs < Infinity || this.#hiddenIndex > 0;
  }

  /** Whether a key may join the rotation directly, without waiting for a scan. */
  get #hasRoom(): boolean {
    const maxKeys = this.#hasHiddenKeys ? this.#maxKeys / 2 : this.#maxKeys;
    return this.#capacity > 0 && !this.#isOverfull && this.#activeKeys < maxKeys;
  }

  #isOrdered(key: string): boolean {
    return key !== NO_KEY && this.#context.gate.isOrdered(this.queue);
  }

  #needsScan(nowMs: number): boolean {
    const isDue = nowMs >= Math.max(this.#scanDueMs, this.#scanPausedUntilMs);
    if (this.#scan === undefined && !isDue) return false;
    return this.#activeKeys < (this.#isOverfull ? this.#maxKeys / 2 : this.#maxKeys);
  }

  /** Tasks without a key are never hidden. */
  #admit(key: string): Flow | undefined {
    if (key === NO_KEY) return this.#open(key, COMPLETE);
    return this.#hasRoom ? this.#open(key, this.#hasHiddenKeys ? UNREAD : COMPLETE) : undefined;
  }

  #open(key: string, cursor: number): Flow {
    const flow = new Flow(key, cursor);
    this.#flows.set(key, flow);
    return flow;
  }

  #close(flow: Flow): void {
    this.#setState(flow, "closed");
    this.#flows.delete(flow.key);
    this.#low.delete(flow);
  }

  #hide(flow: Flow, untilMs = 0): void {
    this.#trimFlow(flow, 0);
    this.#close(flow);
    this.#noteHidden(flow.newestIndex, untilMs);
  }

  #noteHidden(index: number, untilMs = 0): void {
    this.#scanDueMs = Math.min(this.#scanDueMs, untilMs);
    if (index > this.#context.redisIndex) this.#hiddenIndex = Math.max(this.#hiddenIndex, index);
  }

  #trimFlow(flow: Flow, depth: number): void {
    while (flow.tasks.size > depth) {
      const task = flow.tasks.pop();
      if (task === undefined) return;
      flow.cursor = Math.min(flow.cursor, task.sequence - 1);
      flow.exhaustedIndex = -1;
      this.#evict(task, flow.newestIndex);
    }
  }

  /** Leaves a task to Redis, which has it at `index`. Returns whether it is remembered until then. */
  #evict(task: PendingTask, index: number): boolean {
    if (index > this.#context.redisIndex) {
      if (this.#unwritten.size < this.#capacity) {
        this.#unwritten.set(task.id, { task, index });
        return true;
      }
      this.#droppedIndex = Math.max(this.#droppedIndex, index);
    }
    this.#context.byId.delete(task.id);
    return false;
  }

  /** Call it after changing the tasks or the cursor of a flow. */
  #update(flow: Flow): void {
    const { size } = flow.tasks;
    if (size === 0 && flow.cursor === COMPLETE) {
      this.#close(flow);
      return;
    }
    if (size > 0 && flow.state === "empty") this.#setState(flow, "ready");
    if (size === 0 && flow.state === "ready") this.#setState(flow, "empty");
    if (flow.cursor === COMPLETE) return;
    const lowWater = Math.min(this.#context.lowWater, this.#depth / 2);
    if (size <= lowWater || flow.firstSequence > flow.cursor) this.#low.add(flow);
  }

  #setState(flow: Flow, state: Flow["state"]): void {
    if (flow.state === "ready") this.#rotation.remove(flow);
    if (flow.state === "blocked") this.#blockedFlows -= 1;
    flow.state = state;
    if (state === "blocked") this.#blockedFlows += 1;
    if (state !== "ready") return;
    this.#context.lastTicket += 1;
    flow.ticket = this.#context.lastTicket;
    this.#rotation.append(flow);
  }

  #wakeSleepers(nowMs: number): void {
    const sleeping = this.#sleeping;
    for (let next = sleeping.first(); next && next.untilMs <= nowMs; next = sleeping.first()) {
      sleeping.removeFirst();
      if (next.flow.state === "blocked") this.unblock(next.flow.key);
    }
  }
}
