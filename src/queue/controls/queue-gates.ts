// Decides which tasks the limits of their queue, their key and their named limits allow to start, based on the
// leader's speculative state. It counts every proposed command and assignment, committed or not. Each leader term has
// its own instance.
import type { QueueRetention } from "../../gen/mesh/v1/queue.js";
import type {
  Assignment,
  ConfigureLimitCommand,
  ConfigureQueueCommand,
} from "../../gen/mesh/v1/command.js";
import { timerDelayMs } from "../log-time/clocks.js";
import type { RunningTask } from "../../contract/worker-protocol.js";
import { ALL_QUEUES, appliesIn, NO_LIMIT } from "../state/limit-table.js";
import { appliesTo, QueueTable, type StartedTask } from "../state/queue-table.js";
import { NO_KEY } from "../task/backlog-query.js";
import { HighChurnMap } from "../../platform/collections/high-churn-map.js";

/** The settings and usage of a limit in any scope: a queue, a key or a name. */
export interface Usage {
  readonly paused: boolean;
  readonly running: number;
  /** 0 means unlimited. */
  readonly concurrency: number;
  /** The earliest time at which the rate limit allows another start. 0 means immediately. */
  readonly nextStartMs: number;
}

export interface QueueUsage extends Usage {
  readonly pausedByCopy?: boolean | undefined;
}

export interface KeyUsage extends Usage {
  /** Whether the table of key rates is too full to track this key. */
  readonly isRateTableFull?: boolean;
}

/** 0 means now. Infinity means not until a task finishes or the settings change. */
function opensAtMs({ paused, running, concurrency, nextStartMs }: Usage): number {
  return paused || (concurrency > 0 && running >= concurrency) ? Infinity : nextStartMs;
}

type DebouncedTask = Pick<Assignment, "queue" | "type" | "debounceKey">;

export class QueueGates {
  /** The queues whose pending tasks a transaction in flight may change. See leader/scheduler/transaction-queue.ts. */
  readonly closedQueues = new Set<string>();
  /** Queues that start nothing until the backlog has been read again. */
  readonly unreadQueues = new Set<string>();
  readonly #speculative = new QueueTable();
  /** Running tasks by queue, excluding those whose end is proposed. Zero counts are removed. */
  readonly #runningByQueue = new Map<string, number>();
  /** The same by "<queue>:<type>". */
  readonly #runningByType = new HighChurnMap<string, number>();
  /**
   * Running tasks by "<queue>:<key>", and their total under `ALL_QUEUES`. They are counted even without a limit,
   * because one can be set at any time.
   */
  readonly #runningByKey = new HighChurnMap<string, number>();
  readonly #runningByLimit = new HighChurnMap<string, number>();
  readonly #heldByQueue = new Map<string, number>();
  readonly #debounceHolds = new Map<string, number>();

  /**
   * @param committed the table at the start of the term
   * @param running the tasks running at that time. Counts are rebuilt from them, so a leader change cannot leak
   *   a queue's slot.
   */
  constructor(committed: QueueTable = new QueueTable(), running: Iterable<RunningTask> = []) {
    this.#speculative.restore(committed.toSnapshot());
    this.#speculative.keyRates.restore(committed.keyRates.toSnapshot());
    this.#speculative.limits.restore(committed.limits.toSnapshot());
    for (const { assignment } of running) this.#adjustCounts(assignment, 1);
  }

  isPaused(queue: string, type?: string): boolean {
    return this.#speculative.isPaused(queue, type);
  }

  /**
   * The earliest time at which the queue may start a task of this type. 0 means now. Infinity means not until one of
   * its tasks finishes or its settings change.
   */
  opensAtMs(queue: string, type: string): number {
    if (this.closedQueues.has(queue) || this.unreadQueues.has(queue)) return Infinity;
    if (this.#speculative.get(queue) === undefined) return 0;
    return opensAtMs(this.usageOf(queue, type));
  }

  /** Whether nothing restricts when the queue's tasks start. */
  isUnrestricted(queue: string): boolean {
    const { concurrency, rate, perKey } = this.#speculative.limitsOf(queue);
    return concurrency === 0 && rate === undefined && perKey === undefined && !this.isPaused(queue);
  }

  /**
   * A prefetched task counts as running, so per-key concurrency and ordering still hold. Rate limits rule out
   * prefetch, because they need actual start times.
   */
  allowsPrefetch({ queue, concurrencyKey: key = NO_KEY, uses }: StartedTask): boolean {
    const { concurrency, rate, perKey } = this.#speculative.limitsOf(queue);
    if (concurrency > 0 || (rate ?? perKey?.rate ?? uses) !== undefined) return false;
    const own = this.#speculative.limits.allOfKey(key);
    return !own.some((one) => one.limit.rate !== undefined && appliesIn(one, queue));
  }

  isOrdered(queue: string): boolean {
    return this.#speculative.isOrdered(queue);
  }

  isKeyPaused(queue: string, key: string): boolean {
    return this.#speculative.limits.isPaused(key, queue);
  }

  /** Like `opensAtMs`, but for the limits of one key. */
  keyOpensAtMs(queue: string, key: string, nowMs: number): number {
    if (key === NO_KEY) return 0;
    const hasSettings = this.#speculative.limits.allOfKey(key).length > 0;
    if (!hasSettings && this.#speculative.limitsOf(queue).perKey === undefined) return 0;
    return Math.max(
      opensAtMs(this.keyUsageOf(queue, key, nowMs)),
      hasSettings ? opensAtMs(this.keyUsageOf(ALL_QUEUES, key, nowMs)) : 0,
    );
  }

  /** @param queue `ALL_QUEUES` for the key's limits on all of them together */
  keyUsageOf(queue: string, key: string, nowMs: number): KeyUsage {
    const { keyRates, limits } = this.#speculative;
    const own = limits.ofKey(key, queue);
    const rate = this.#speculative.perKeyRateOf(queue, key);
    // Sweep here, because a full table blocks the starts that would otherwise sweep it.
    keyRates.sweep(nowMs);
    return {
      paused: own?.limit.paused === true,
      running: this.runningOfKey(queue, key),
      concurrency: this.#keyConcurrency(queue, key),
      nextStartMs: rate ? keyRates.nextStartMs(queue, key, rate) : (own?.nextStartMs ?? 0),
      isRateTableFull: rate !== undefined && !keyRates.hasCapacityFor(queue, key),
    };
  }

  /** How many tasks the key starts in one turn. */
  keyWeightOf(queue: string, key: string): number {
    const { limits } = this.#speculative;
    return (
      limits.ofKey(key, queue)?.limit.weight || limits.ofKey(key, ALL_QUEUES)?.limit.weight || 1
    );
  }

  /** A limit that has been deleted holds nothing back. */
  limitUsageOf(name: string): Usage {
    const allowance = this.#speculative.limits.named.get(name);
    return {
      paused: false,
      running: this.#runningByLimit.get(name) ?? 0,
      concurrency: allowance?.limit.concurrency ?? 0,
      nextStartMs: allowance?.nextStartMs ?? 0,
    };
  }

  limitBlockedUntilMs(name: string): number {
    return this.#speculative.limits.named.get(name)?.limit.blockedUntilMs ?? 0;
  }

  /** Like `opensAtMs`, but for a named limit, whatever the amount. See `limitFitsAtMs`. */
  limitOpensAtMs(name: string): number {
    return Math.max(this.limitBlockedUntilMs(name), opensAtMs(this.limitUsageOf(name)));
  }

  /**
   * The earliest time at which a named limit has a slot and room for the amount.
   * @param claim what it must also keep for another task
   */
  limitFitsAtMs(name: string, amount: number, claim?: { readonly amount: number }): number {
    const allowance = this.#speculative.limits.named.get(name);
    const { concurrency, rate } = allowance?.limit ?? NO_LIMIT;
    const total = amount + (claim?.amount ?? 0);
    if (claim !== undefined && total > (rate?.count ?? Infinity)) return Infinity;
    const running = (this.#runningByLimit.get(name) ?? 0) + (claim === undefined ? 0 : 1);
    const nextStartMs = allowance?.fitsAtMs(total) ?? 0;
    return opensAtMs({ paused: false, running, concurrency, nextStartMs });
  }

  /** @param type omits the settings that apply only to another type */
  usageOf(queue: string, type?: string): QueueUsage {
    const { pausedByCopy, onlyFor } = this.#speculative.get(queue) ?? {};
    const limitedType = onlyFor?.concurrency;
    return {
      paused: this.isPaused(queue, type),
      pausedByCopy,
      running: this.running(queue, limitedType),
      concurrency: appliesTo(limitedType, type) ? this.#speculative.limitsOf(queue).concurrency : 0,
      nextStartMs: this.#speculative.nextStartMs(queue, type),
    };
  }

  retentionOf(queue: string): QueueRetention | undefined {
    return this.#speculative.limitsOf(queue).retention;
  }

  weightOf(queue: string): number {
    return this.#speculative.limitsOf(queue).weight;
  }

  /** The queue's running tasks, excluding those whose end is proposed. */
  running(queue: string, type?: string): number {
    if (type === undefined) return this.#runningByQueue.get(queue) ?? 0;
    return this.#runningByType.get(`${queue}:${type}`) ?? 0;
  }

  /** @param queue `ALL_QUEUES` for the total */
  runningOfKey(queue: string, key: string): number {
    return this.#runningByKey.get(`${queue}:${key}`) ?? 0;
  }

  /** Records that an entry with time `atMs` assigned the task. */
  recordStart(task: StartedTask, atMs: number): void {
    this.#adjustCounts(task, 1);
    this.#speculative.recordStart(task, atMs);
  }

  /**
   * Records the proposed end of a running task.
   * @returns the queue in which its key drops below a concurrency limit, or `ALL_QUEUES`; undefined if there is none
   */
  recordEnd(task: StartedTask): string | undefined {
    this.#adjustCounts(task, -1);
    const { queue, concurrencyKey: key } = task;
    if (key === undefined) return undefined;
    if (this.#hasLastSlot(ALL_QUEUES, key)) return ALL_QUEUES;
    return this.#hasLastSlot(queue, key) ? queue : undefined;
  }

  keepsSlot(assignment: Assignment): boolean {
    return this.#speculative.keepsSlot(assignment);
  }

  /** Counts a handler that outlives its attempt as running, until `releaseSlots`. It uses no rate. */
  holdSlots(task: StartedTask): void {
    addTo(this.#heldByQueue, task.queue, 1);
    this.#adjustCounts(task, 1);
  }

  /** @returns the same as `recordEnd` */
  releaseSlots(task: StartedTask): string | undefined {
    addTo(this.#heldByQueue, task.queue, -1);
    return this.recordEnd(task);
  }

  /** Whether a task of the queue is assigned. Unlike `running`, it ignores handlers that outlive their attempts. */
  hasAssignments(queue: string): boolean {
    return this.running(queue) > (this.#heldByQueue.get(queue) ?? 0);
  }

  holdDebounceKey(task: DebouncedTask): void {
    addTo(this.#debounceHolds, debounceName(task), 1);
  }

  releaseDebounceKey(task: DebouncedTask): void {
    addTo(this.#debounceHolds, debounceName(task), -1);
  }

  /** Whether an aborted handler of the task's debounce key may still be running. */
  isDebounceHeld(task: DebouncedTask): boolean {
    return task.debounceKey !== undefined && this.#debounceHolds.has(debounceName(task));
  }

  /** Applies a command that is being proposed in an entry with time `atMs`. */
  configure(command: ConfigureQueueCommand, atMs: number): void {
    this.#speculative.configure(command, atMs);
  }

  configureLimit(command: ConfigureLimitCommand, atMs: number): void {
    this.#speculative.limits.configure(command, atMs);
  }

  #keyConcurrency(queue: string, key: string): number {
    const { perKey } = this.#speculative.limitsOf(queue);
    if (perKey?.ordered === true) return 1;
    const own = this.#speculative.limits.ofKey(key, queue)?.limit.concurrency;
    return own || (perKey?.concurrency ?? 0);
  }

  /** Whether the key is exactly one task below its concurrency limit. */
  #hasLastSlot(queue: string, key: string): boolean {
    const concurrency = this.#keyConcurrency(queue, key);
    return concurrency > 0 && this.runningOfKey(queue, key) === concurrency - 1;
  }

  #adjustCounts({ queue, type, concurrencyKey: key, uses }: StartedTask, delta: 1 | -1): void {
    addTo(this.#runningByQueue, queue, delta);
    addTo(this.#runningByType, `${queue}:${type}`, delta);
    for (const { name } of uses?.items ?? []) addTo(this.#runningByLimit, name, delta);
    if (key === undefined) return;
    addTo(this.#runningByKey, `${queue}:${key}`, delta);
    addTo(this.#runningByKey, `${ALL_QUEUES}:${key}`, delta);
  }
}

function debounceName({ queue, type, debounceKey }: DebouncedTask): string {
  return JSON.stringify([queue, type, debounceKey]);
}

function addTo(
  counts: Pick<HighChurnMap<string, number>, "get" | "set" | "delete">,
  name: string,
  delta: number,
): void {
  const count = (counts.get(name) ?? 0) + delta;
  if (count === 0) counts.delete(name);
  else counts.set(name, count);
}

// A single timer for the next time at which a rate-limited queue may start a task.

export class QueueAlarm {
  readonly #onDue: () => void;
  #timer: NodeJS.Timeout | undefined;
  #dueAtMs = Infinity;

  /** @param onDue may be called early, so it must check the clock */
  constructor(onDue: () => void) {
    this.#onDue = onDue;
  }

  /** @param atMs milliseconds since the epoch; Infinity for never */
  set(atMs: number, nowMs: number): void {
    if (atMs === this.#dueAtMs) return;
    this.stop();
    if (atMs === Infinity) return;
    this.#dueAtMs = atMs;
    this.#timer = setTimeout(
      () => {
        this.#dueAtMs = Infinity;
        this.#onDue();
      },
      timerDelayMs(atMs, nowMs),
    );
  }

  stop(): void {
    clearTimeout(this.#timer);
    this.#dueAtMs = Infinity;
  }
}
