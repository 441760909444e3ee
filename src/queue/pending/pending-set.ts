// The pending tasks in the leader's memory: a cache of the backlog in Redis, within one shared budget.
// scheduling-round.ts decides their order, and leader/redis-pipeline/backlog.ts refills the cache.
//
// Tasks are grouped into lines, one for each combination of queue, priority, type, labels and named limits
// (line.ts). A line has one flow for each concurrency key (round-robin.ts). A task's sequence is its position in submission order.
import { QueueGates } from "../controls/queue-gates.js";
import { ALL_QUEUES } from "../state/limit-table.js";
import { submissionIndex } from "../state/committed-entry.js";
import {
  keyOf,
  type LineId,
  lineName,
  NO_KEY,
  parseLineName,
  usesSameLimits,
} from "../task/backlog-query.js";
import type { PendingTask } from "../task/pending-task.js";
import { LimitClaims } from "./limit-claims.js";
import type { LineContext } from "./line-cache.js";
import { Line } from "./line.js";
import { PriorityLevels } from "./priority-levels.js";
import { SchedulingRound } from "./scheduling-round.js";

export interface PendingLimits {
  /**
   * The total number of tasks that the lines share, at about 300 bytes each. The lines are trimmed at twice
   * this number.
   */
  readonly maxTasks: number;
  readonly minLineCapacity: number;
  /** A flow is refilled at this many tasks, or at half its capacity if that is less. */
  readonly lowWater: number;
  /** Above this many lines, those that no live worker can run are kept only in Redis. */
  readonly maxLines: number;
}

export const PENDING_LIMITS: PendingLimits = {
  maxTasks: 50_000,
  minLineCapacity: 8,
  lowWater: 4_000,
  maxLines: 1_000,
};

export interface PendingSetOptions {
  readonly limits?: PendingLimits | undefined;
  /** Default: no queue has limits. */
  readonly gate?: QueueGates | undefined;
  /**
   * After waiting this long, a task gets a share of the starts that would go to higher priorities. Default 0,
   * which disables aging.
   */
  readonly agingMs?: number | undefined;
  /** Whether a live worker, busy or not, can run the tasks of a line. Default: always. */
  readonly isServed?: ((line: LineId) => boolean) | undefined;
  /** Whether a task that is next must leave memory instead of starting. Default: never. */
  readonly isWithheld?: ((task: PendingTask) => boolean) | undefined;
}

export class PendingSet {
  readonly #limits: PendingLimits;
  readonly #isServed: (line: LineId) => boolean;
  readonly #isWithheld: (task: PendingTask) => boolean;
  readonly #context: LineContext;
  readonly #levels: PriorityLevels;
  readonly #claims: LimitClaims;
  readonly #lines = new Map<string, Line>();
  readonly #pausedLines = new Set<Line>();
  readonly #lineCountByType = new Map<string, number>();
  /** Consecutive tasks usually share a line, and this saves building its name for each. */
  #lastLine: Line | undefined;
  #sizeAfterTrim = 0;
  /** Whether Redis may have lines that are missing here. The backlog resets it when it starts a listing. */
  needsListing = false;
  /** Whether the last listing is complete, and none of its lines was left in Redis or dropped since. */
  hasAllLines = false;

  constructor({
    limits = PENDING_LIMITS,
    gate,
    agingMs = 0,
    isServed,
    isWithheld,
  }: PendingSetOptions = {}) {
    this.#limits = limits;
    this.#isServed = isServed ?? (() => true);
    this.#isWithheld = isWithheld ?? (() => false);
    this.#levels = new PriorityLevels(agingMs);
    this.#context = {
      gate: gate ?? new QueueGates(),
      byId: new Map(),
      lowWater: limits.lowWater,
      capacity: () => {
        const activeLines = Math.max(1, this.#lines.size - this.#pausedLines.size);
        return Math.max(limits.minLineCapacity, Math.floor(limits.maxTasks / activeLines));
      },
      markChanged: (line) => this.#levels.markChanged(line),
      redisIndex: 0,
      lastTicket: 0,
    };
    this.#claims = new LimitClaims(this.#context.gate);
  }

  get lineCount(): number {
    return this.#lines.size;
  }

  /** The number of tasks in memory. */
  get size(): number {
    return this.#context.byId.size;
  }

  get(id: string): PendingTask | undefined {
    return this.#context.byId.get(id);
  }

  /** Whether the queue's default list is known to have a pending task. Only tasks with labels can be on another. */
  hasListedTask(queue: string): boolean {
    for (const line of this.#levels.linesOf(queue))
      if (line.requires.length === 0 && line.firstOf(NO_KEY)?.place !== undefined) return true;
    return false;
  }

  /**
   * Whether the queue is known to have no task that could start now, because it is empty or at its concurrency limit.
   * False while it waits for its rate limit, whose end a worker has to read.
   */
  isDrained(queue: string, nowMs: number): boolean {
    const { gate } = this.#context;
    const { running, concurrency, nextStartMs } = gate.usageOf(queue);
    if (nextStartMs > nowMs) return false;
    if (concurrency > 0 && running >= concurrency) return true;
    if (gate.closedQueues.has(queue) || gate.unreadQueues.has(queue)) return false;
    return this.hasAllLines && !this.needsListing && this.#levels.linesOf(queue).length === 0;
  }

  /** Returns a test of whether a queue has lines. It is invalid once a task is added. */
  queuesWithLines(): (queue: string) => boolean {
    const levels = this.#levels.nonEmptyLevels();
    return (queue) => levels.some(({ byQueue }) => byQueue.has(queue));
  }

  /** The types that have lines. */
  types(): string[] {
    return [...this.#lineCountByType.keys()];
  }

  isOrdered(queue: string): boolean {
    return this.#context.gate.isOrdered(queue);
  }

  /** Adds a task that the entry at `index` makes pending. A task that is already in memory keeps its place. */
  add(task: PendingTask, index: number): void {
    if (this.#context.byId.has(task.id)) return;
    const { queue, concurrencyKey, sequence } = task;
    if (
      concurrencyKey !== undefined &&
      submissionIndex(sequence) < index &&
      this.isOrdered(queue)
    ) {
      // A manually retried task displaces a newer head.
      for (const line of this.#levels.linesOf(queue)) line.evictKey(concurrencyKey, sequence);
    }
    const line = this.#lineFor(task);
    // A listed task must not overtake those of its line that are only in Redis.
    if (task.place !== undefined && !this.hasAllLines) markListed(line);
    line.add(task, index);
    this.#trim();
  }

  /** Records the task that Redis reports as the head of its ordered key, and adds it if it is free to start. */
  setHead(task: PendingTask, isFree: boolean): void {
    if (!this.isOrdered(task.queue) || this.get(task.id) !== undefined) return;
    // Evict any newer head. A parent that has yielded its key takes it back when it wakes or dies, and a child that was
    // the head in its parent's place loses that place when the parent does.
    for (const line of this.#levels.linesOf(task.queue)) line.evictKey(keyOf(task), task.sequence);
    if (isFree) this.#lineFor(task).addHead(task);
  }

  /** Removes a task that is no longer pending. Returns it if it was in memory. */
  remove(id: string): PendingTask | undefined {
    const task = this.get(id);
    if (task !== undefined) this.#take(this.#lineFor(task), task);
    return task;
  }

  /** Removes every task of a queue, although Redis may have them as pending. Call `reopen` to read them again. */
  removeQueue(queue: string): void {
    for (const task of this.#context.byId.values()) if (task.queue === queue) this.remove(task.id);
  }

  /** Makes the assignees of the listed tasks in memory read their definitions from Redis. */
  markListedMutable(): void {
    for (const task of this.#context.byId.values())
      if (task.place !== undefined) Object.assign(task, { mutable: true });
  }

  /**
   * Starts a round that picks the tasks to start now. It is invalid once anything else adds or removes a task.
   */
  startRound(nowMs: number): SchedulingRound {
    const { gate } = this.#context;
    const isFirst = (line: Line, task: PendingTask): boolean =>
      line.nextFlow(nowMs)?.tasks.first() === task &&
      !gate.isPaused(line.queue, line.type) &&
      this.#isServed(line);
    this.#claims.keepOnly(isFirst, nowMs);
    return new SchedulingRound({
      levels: this.#levels,
      claims: this.#claims,
      gate,
      nowMs,
      isWithheld: this.#isWithheld,
      take: this.#take,
    });
  }

  /** Unblocks a key that has dropped below its concurrency limit in a queue, or in `ALL_QUEUES`. */
  unblock(queue: string, key: string): void {
    const lines = queue === ALL_QUEUES ? this.#lines.values() : this.#levels.linesOf(queue);
    for (const line of lines) line.unblock(key);
  }

  /** Call after the key's settings have changed in the gate. */
  keyChanged(key: string): void {
    for (const line of this.#lines.values()) line.keyChanged(key);
  }

  /** Call after the queue's controls have changed in the gate. */
  controlsChanged(queue: string, wasOrdered: boolean): void {
    const orderChanged = wasOrdered !== this.isOrdered(queue);
    // An ordered queue does not keep lines that contain no head.
    if (orderChanged && wasOrdered) this.needsListing = true;
    for (const line of this.#levels.linesOf(queue)) {
      if (orderChanged) line.evictAllKeys();
      line.unblockAll();
      // A paused line keeps its tasks until the memory is needed, so that it can resume without a read.
      if (this.#context.gate.isPaused(queue, line.type)) this.#pausedLines.add(line);
      else this.#pausedLines.delete(line);
    }
  }

  /** Reloads all lines, because Redis may have unknown tasks, as at the start of a term or after an outage. */
  reopen(): void {
    this.needsListing = true;
    for (const line of this.#lines.values()) {
      if (this.isOrdered(line.queue)) line.evictAllKeys();
      line.isListed = false;
    }
  }

  /** Reads a queue's lines again, to find pending tasks that were removed from memory. */
  reloadQueue(queue: string): void {
    this.needsListing = true;
    for (const line of this.#levels.linesOf(queue)) line.isListed = false;
  }

  /** Adds a line that has tasks in Redis. Returns false if the line stays only in Redis. */
  addListedLine(name: string): boolean {
    const id = parseLineName(name);
    const isWithinLimit = this.#lines.size < this.#limits.maxLines || this.#lines.has(name);
    if (!isWithinLimit && !this.#isServed(id)) return false;
    markListed(this.#lineFor(id));
    return true;
  }

  /**
   * Drops excess lines that have no worker from memory, and returns whether there were any. Must not be called
   * during a read.
   */
  dropUnserved(): boolean {
    const countBefore = this.#lines.size;
    for (const line of this.#lines.values()) {
      if (this.#lines.size <= this.#limits.maxLines) break;
      if (!line.isApplied || this.#isServed(line)) continue;
      line.trim(0);
      this.#close(line);
      this.hasAllLines = false;
    }
    return this.#lines.size < countBefore;
  }

  /** Records that reads now reflect the log up to `index`. Must not be called during a read. */
  redisReached(index: number, checkHead: (task: PendingTask) => void): void {
    if (index <= this.#context.redisIndex) return;
    this.#context.redisIndex = index;
    for (const line of this.#lines.values()) {
      line.redisReached(checkHead);
      if (line.isIdle) this.#close(line);
    }
    this.#trim();
  }

  /** The lines that need a read, by ascending priority. */
  linesToRead(nowMs: number): Line[] {
    const lines: Line[] = [];
    for (const line of this.#lines.values()) if (line.loader.needsRead(nowMs)) lines.push(line);
    return lines.sort((a, b) => a.priority - b.priority);
  }

  readonly #take = (line: Line, task: PendingTask): void => {
    line.remove(task);
    if (line.isIdle) this.#close(line);
  };

  /** Trims the lines. Those that filled before other lines or keys appeared may exceed their share. */
  #trim(): void {
    this.#sizeAfterTrim = Math.min(this.#sizeAfterTrim, this.size);
    const { maxTasks } = this.#limits;
    if (this.size <= maxTasks + Math.max(maxTasks, this.#sizeAfterTrim)) return;
    for (const line of this.#lines.values()) line.trim();
    this.#sizeAfterTrim = this.size;
  }

  #lineFor(id: LineId): Line {
    if (this.#lastLine !== undefined && isSameLine(this.#lastLine, id)) return this.#lastLine;
    const name = lineName(id);
    let line = this.#lines.get(name);
    if (line === undefined) {
      line = new Line(name, id, this.#context);
      this.#lines.set(name, line);
      this.#levels.add(line);
      this.#countLine(line, 1);
      if (this.#context.gate.isPaused(id.queue, id.type)) this.#pausedLines.add(line);
    }
    this.#lastLine = line;
    return line;
  }

  #countLine({ type }: Line, change: 1 | -1): void {
    const count = (this.#lineCountByType.get(type) ?? 0) + change;
    if (count === 0) this.#lineCountByType.delete(type);
    else this.#lineCountByType.set(type, count);
  }

  #close(line: Line): void {
    this.#lastLine = undefined;
    if (this.#lines.delete(line.name)) this.#countLine(line, -1);
    this.#pausedLines.delete(line);
    this.#levels.delete(line);
  }
}

function markListed(line: Line): void {
  if (!line.isListed) line.reopen();
  line.isListed = true;
}

function isSameLine(a: LineId, b: LineId): boolean {
  return (
    a.type === b.type &&
    a.queue === b.queue &&
    a.priority === b.priority &&
    a.requires.length === b.requires.length &&
    a.requires.every((label, index) => label === b.requires[index]) &&
    usesSameLimits(a, b)
  );
}
