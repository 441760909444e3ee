// Decides which queues may start a task, based on the leader's speculative state. It counts every proposed
// command and assignment, committed or not. Each leader term has its own instance.
import type { QueueRetention } from "../../gen/mesh/v1/queue.js";
import type { ConfigureQueueCommand } from "../../gen/mesh/v1/command.js";
import { waitUntilMs } from "../log-time/clocks.js";
import type { RunningTask } from "../../contract/worker-protocol.js";
import { QueueTable } from "../state/queue-table.js";
import { NO_KEY } from "../task/backlog-query.js";
import { PassingMap } from "../../platform/collections/passing-map.js";

/** A queue's current limits and usage, for diagnostics. */
export interface QueueStanding {
  readonly paused: boolean;
  readonly running: number;
  /** 0 means unlimited. */
  readonly concurrency: number;
  /** The earliest time at which the rate limit allows another start. 0 means immediately. */
  readonly nextStartMs: number;
}

export interface KeyStanding extends Omit<QueueStanding, "paused"> {
  /** Whether the table of key rates is too full to track this key. */
  readonly isWaitingForRoom: boolean;
}

/** The queue settings and limits that affect which pending task starts next. */
export interface QueueGate {
  isPaused(queue: string): boolean;
  /**
   * The earliest time at which the queue may start a task. 0 means now. Infinity means not until one of its
   * tasks finishes or its settings change.
   */
  opensAtMs(queue: string): number;
  /** As `opensAtMs`, for the limits of one key. */
  keyOpensAtMs(queue: string, key: string, nowMs: number): number;
  isOrdered(queue: string): boolean;
  weightOf(queue: string): number;
  /** Records that an entry with time `atMs` assigned one of the queue's tasks. */
  started(queue: string, atMs: number, key?: string): void;
}

export class QueueGates implements QueueGate {
  readonly #ahead = new QueueTable();
  /** Running tasks by queue, excluding those whose end is proposed. Zero counts are removed. */
  readonly #running = new Map<string, number>();
  /**
   * Running tasks by "<queue>:<key>". They are counted even without a limit, because one can be set at any
   * time.
   */
  readonly #runningByKey = new PassingMap<string, number>();

  /**
   * @param committed the table at the start of the term
   * @param running the tasks running at that time. Counts are rebuilt from them, so a leader change cannot leak
   *   a queue's slot.
   */
  constructor(committed: QueueTable = new QueueTable(), running: Iterable<RunningTask> = []) {
    this.#ahead.restore(committed.toSnapshot());
    this.#ahead.keyRates.restore(committed.keyRates.toSnapshot());
    for (const { assignment } of running)
      this.#count(assignment.queue, assignment.concurrencyKey, 1);
  }

  isPaused(queue: string): boolean {
    return this.#ahead.isPaused(queue);
  }

  opensAtMs(queue: string): number {
    const controls = this.#ahead.get(queue);
    if (controls === undefined) return 0;
    const { concurrency } = this.#ahead.limitsOf(queue);
    const isFull = concurrency > 0 && this.running(queue) >= concurrency;
    return controls.paused || isFull ? Infinity : this.#ahead.nextStartMs(queue);
  }

  /** Whether nothing restricts when the queue's tasks start. */
  isUnrestricted(queue: string): boolean {
    const { concurrency, rate, perKey } = this.#ahead.limitsOf(queue);
    return concurrency === 0 && rate === undefined && perKey === undefined && !this.isPaused(queue);
  }

  /**
   * A prefetched task counts as running, so per-key concurrency and ordering still hold. Rate limits rule out
   * prefetch, because they need actual start times.
   */
  allowsPrefetch(queue: string): boolean {
    const { concurrency, rate, perKey } = this.#ahead.limitsOf(queue);
    return concurrency === 0 && rate === undefined && perKey?.rate === undefined;
  }

  isOrdered(queue: string): boolean {
    return this.#ahead.isOrdered(queue);
  }

  keyOpensAtMs(queue: string, key: string, nowMs: number): number {
    if (key === NO_KEY || this.#ahead.limitsOf(queue).perKey === undefined) return 0;
    const { running, concurrency, nextStartMs } = this.keyStandingOf(queue, key, nowMs);
    return concurrency > 0 && running >= concurrency ? Infinity : nextStartMs;
  }

  keyStandingOf(queue: string, key: string, nowMs: number): KeyStanding {
    const { keyRates } = this.#ahead;
    const rate = this.#ahead.limitsOf(queue).perKey?.rate;
    // Sweep here, because a full table blocks the starts that would otherwise sweep it.
    keyRates.sweep(nowMs);
    return {
      running: this.#runningByKey.get(`${queue}:${key}`) ?? 0,
      concurrency: this.#keyConcurrency(queue),
      nextStartMs: rate === undefined ? 0 : keyRates.nextStartMs(queue, key, rate),
      isWaitingForRoom: rate !== undefined && !keyRates.hasRoomFor(queue, key),
    };
  }

  standingOf(queue: string): QueueStanding {
    const { concurrency } = this.#ahead.limitsOf(queue);
    const nextStartMs = this.#ahead.nextStartMs(queue);
    return { paused: this.isPaused(queue), running: this.running(queue), concurrency, nextStartMs };
  }

  retentionOf(queue: string): QueueRetention | undefined {
    return this.#ahead.limitsOf(queue).retention;
  }

  weightOf(queue: string): number {
    return this.#ahead.limitsOf(queue).weight;
  }

  /** The queue's running tasks, excluding those whose end is proposed. */
  running(queue: string): number {
    return this.#running.get(queue) ?? 0;
  }

  started(queue: string, atMs: number, key?: string): void {
    this.#count(queue, key, 1);
    this.#ahead.started(queue, atMs, key);
  }

  /** Records the proposed end of a running task. Returns whether its key drops below its concurrency limit. */
  ended(queue: string, key?: string): boolean {
    return this.#count(queue, key, -1) === this.#keyConcurrency(queue) - 1;
  }

  /** Counts a handler that outlives its attempt against its key, but not against its queue. */
  holdKey(queue: string, key: string): void {
    addTo(this.#runningByKey, `${queue}:${key}`, 1);
  }

  /** Undoes `holdKey`. Returns whether the key drops below its concurrency limit. */
  releaseKey(queue: string, key: string): boolean {
    return addTo(this.#runningByKey, `${queue}:${key}`, -1) === this.#keyConcurrency(queue) - 1;
  }

  /** Applies a command that is being proposed in an entry with time `atMs`. */
  configure(command: ConfigureQueueCommand, atMs: number): void {
    this.#ahead.configure(command, atMs);
  }

  #keyConcurrency(queue: string): number {
    const { perKey } = this.#ahead.limitsOf(queue);
    return perKey?.ordered === true ? 1 : (perKey?.concurrency ?? 0);
  }

  /** Returns the new count of the key. */
  #count(queue: string, key: string | undefined, change: 1 | -1): number | undefined {
    addTo(this.#running, queue, change);
    return key === undefined ? undefined : addTo(this.#runningByKey, `${queue}:${key}`, change);
  }
}

function addTo(
  counts: Pick<PassingMap<string, number>, "get" | "set" | "delete">,
  name: string,
  change: number,
): number {
  const count = (counts.get(name) ?? 0) + change;
  if (count === 0) counts.delete(name);
  else counts.set(name, count);
  return count;
}

// Shares starts among queues by stride scheduling (Waldspurger 1995). A queue of weight 3 starts three tasks
// for each one from a queue of weight 1, regardless of their backlogs.

/** Maximum queues whose virtual time is tracked. An evicted queue is treated as new. */
const MAX_REMEMBERED = 8_192;

export class FairShare {
  /** Virtual time of each queue's next turn, least recently served first. */
  readonly #passes = new Map<string, number>();
  /** Virtual time of the last turn. Never decreases. */
  #nowPass = 0;

  /** The queue with the lowest pass goes next. An idle queue accumulates no credit. */
  passOf(queue: string): number {
    return Math.max(this.#passes.get(queue) ?? 0, this.#nowPass);
  }

  /** Records a turn, advancing the queue's virtual time by 1 / weight. */
  served(queue: string, weight: number): void {
    const pass = this.passOf(queue);
    this.#nowPass = pass;
    this.#passes.delete(queue);
    this.#passes.set(queue, pass + 1 / weight);
    if (this.#passes.size <= MAX_REMEMBERED) return;
    const [oldest] = this.#passes.keys();
    if (oldest !== undefined) this.#passes.delete(oldest);
  }
}

// A single timer for the next time at which a rate-limited queue may start a task.

export class QueueAlarm {
  readonly #ring: () => void;
  #timer: NodeJS.Timeout | undefined;
  #setForMs = Infinity;

  /** @param ring may be called early, so it must check the clock */
  constructor(ring: () => void) {
    this.#ring = ring;
  }

  /** @param atMs milliseconds since the epoch; Infinity for never */
  set(atMs: number, nowMs: number): void {
    if (atMs === this.#setForMs) return;
    this.stop();
    if (atMs === Infinity) return;
    this.#setForMs = atMs;
    this.#timer = setTimeout(
      () => {
        this.#setForMs = Infinity;
        this.#ring();
      },
      waitUntilMs(atMs, nowMs),
    );
  }

  stop(): void {
    clearTimeout(this.#timer);
    this.#setForMs = Infinity;
  }
}
