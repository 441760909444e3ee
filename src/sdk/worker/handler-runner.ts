// Starts the application's handlers in its own thread, as slots become free.
import { AsyncLocalStorage } from "node:async_hooks";
import { HighChurnMap } from "../../platform/collections/high-churn-map.js";
import type { WorkerMiddleware } from "../../worker/attempts/handler.js";
import { Waiters } from "../../worker/attempts/executor/waiters.js";
import { AttemptRunner, type Execute } from "../../worker/host/attempt-runner.js";
import { BatchSender } from "../../worker/protocol/batch-sender.js";
import type { Assign, AttemptCommand, AttemptNumber } from "../../worker/protocol/messages.js";
import type { SharedCell } from "../../worker/protocol/shared-cell.js";
import { BatchRun } from "./batch-run.js";
import type { WrappedBatch, WrappedHandler } from "./handlers.js";
import type { Capacity, FromApplication } from "./messages.js";
import { machineMs } from "../../worker/attempts/builtins.js";
import { isLate } from "../../worker/attempts/start-deadline.js";
import {
  FALLBACK_TYPE,
  LEASE_EXPIRED,
  slotCountOf,
  UNSTARTED,
} from "../../contract/worker-protocol.js";

export interface HandlerRunnerOptions {
  readonly handlers: ReadonlyMap<string, WrappedHandler>;
  readonly middleware?: readonly WorkerMiddleware[];
  readonly cell: SharedCell;
  readonly slots: number;
  /** Default: false. */
  readonly isPaused?: boolean;
  readonly send: (batch: readonly FromApplication[]) => void;
}

export class HandlerRunner {
  readonly #options: HandlerRunnerOptions;
  readonly #runner: AttemptRunner;
  /** Aborted attempts whose handlers have not returned. The mesh counts their slots as free. */
  readonly #aborted = new Set<AttemptNumber>();
  /** The first assignments of a batch. They may start only when the rest has arrived. */
  readonly #arriving: Assign[] = [];
  /** For each attempt of a batch that is neither finished nor aborted, all such attempts of that batch. */
  readonly #batchOf = new HighChurnMap<AttemptNumber, Set<AttemptNumber>>();
  #runningBatches = 0;
  /** Pending calls of `startNext`. Each has a slot reserved. */
  #scheduledStarts = 0;
  #capacity: Capacity;
  /**
   * Whether the number of slots was ever reduced. The leader may still assign tasks to slots that no longer
   * exist.
   */
  #hasShrunk = false;
  readonly #onIdle = new Waiters();
  /** A finished attempt schedules the next, which must not inherit what its handler has set with `enterWith`. */
  readonly #inInitialContext = AsyncLocalStorage.snapshot();

  constructor(options: HandlerRunnerOptions) {
    this.#options = options;
    this.#capacity = { slots: options.slots, isPaused: options.isPaused ?? false };
    const outbox = new BatchSender(options.send);
    this.#runner = new AttemptRunner({
      outbox,
      createMap: () => new HighChurnMap(),
      cell: options.cell,
      reportsTimes: true,
      onFinished: ({ number, assignment }) => {
        this.#aborted.delete(number);
        this.#leaveBatch(number);
        // The connection thread must cancel the timeout before the next handler can block this thread.
        if (assignment.timeoutMs > 0) outbox.flush();
        if (this.#runner.running.size === 0) this.#onIdle.wake();
        this.resume();
      },
    });
  }

  handleCommand(command: AttemptCommand): void {
    if (command.kind === "assign") this.#receive(command);
    else this.#runner.handle(command);
    if (command.kind === "cancel" && this.#runner.running.get(command.number)) {
      this.#aborted.add(command.number);
      this.#leaveBatch(command.number);
    }
    this.resume();
  }

  #receive(assign: Assign): void {
    if (this.#arriving.push(assign) < (assign.assignment.batch?.size ?? 1)) return;
    const isAccepted = this.#accepts(assign);
    for (const arrived of this.#arriving.splice(0)) {
      this.#runner.handle(arrived);
      if (!isAccepted) this.#runner.handBack(arrived.number, UNSTARTED);
    }
  }

  /** Takes effect immediately. After a pause or a reduction, waiting tasks return to their queues. */
  setCapacity(capacity: Capacity): void {
    const isShrinking = capacity.slots < this.#capacity.slots;
    this.#hasShrunk ||= isShrinking;
    this.#capacity = capacity;
    if (isShrinking || capacity.isPaused) this.#runner.handBackWaiting(UNSTARTED);
    this.resume();
  }

  /** Only a prefetched task has a start deadline. Any other task could wait for a slot indefinitely. */
  #accepts({ assignment }: Assign): boolean {
    if (this.#capacity.isPaused) return false;
    if (!this.#hasShrunk || assignment.startByMs !== undefined) return true;
    const waiting = Array.from(this.#runner.waiting, ([, assign]) => assign.assignment);
    return slotCountOf(waiting) < this.#freeSlots;
  }

  get #freeSlots(): number {
    const single = this.#runner.running.size - this.#aborted.size - this.#batchOf.size;
    return this.#capacity.slots - single - this.#runningBatches;
  }

  /** Schedules a start for each free slot. */
  resume(): void {
    const startable = Math.min(this.#runner.waiting.size, this.#freeSlots);
    // One callback each, so that a handler that finishes immediately settles before the next can block.
    for (; this.#scheduledStarts < startable; this.#scheduledStarts += 1)
      this.#inInitialContext(() => setImmediate(() => this.#startNext()));
  }

  /** The connection thread has exited, so the worker no longer owns its attempts. */
  abandon(): void {
    this.#runner.waiting.clear();
    for (const [, abortControl] of this.#runner.running) abortControl.request("lease-lost");
  }

  /** Resolves once every handler has returned, or after `maxMs`. */
  async waitUntilIdle(maxMs: number): Promise<void> {
    if (this.#runner.running.size > 0) await this.#onIdle.wait(maxMs);
  }

  #startNext(): void {
    this.#scheduledStarts -= 1;
    if (this.#freeSlots <= 0) return;
    for (const [number, assign] of this.#runner.waiting) {
      if (!this.#runner.mayStart) return;
      // Nothing may overtake a task that has missed its start deadline. The connection thread is about to
      // recall it, and then sends a ping.
      if (isLate(assign.assignment) && number > this.#options.cell.prefetchedThrough) return;
      if (this.#start(assign)) return;
    }
  }

  /** Returns whether the attempt took a slot. */
  #start(assign: Assign): boolean {
    const { handlers, middleware, cell } = this.#options;
    const { type, startByMs } = assign.assignment;
    const handler = handlers.get(type) ?? handlers.get(FALLBACK_TYPE);
    // Earlier handlers in this turn may have blocked the thread for longer than the lease.
    if (handler !== undefined && machineMs() < cell.leaseUntilMs)
      return typeof handler === "function"
        ? this.#runner.start(assign, (run) => run({ handler, middleware }))
        : this.#startBatch(assign, handler);
    this.#runner.handBack(assign.number, startByMs === undefined ? LEASE_EXPIRED : UNSTARTED);
    return false;
  }

  /** Starts the first waiting attempt, and those of its batch, which follow it. */
  #startBatch(first: Assign, { handler, withSchemas }: WrappedBatch): boolean {
    const { middleware } = this.#options;
    const { batch } = first.assignment;
    const batchRun = new BatchRun(handler);
    const started = new Set<AttemptNumber>();
    const execute: Execute = (run, stopOrder) =>
      batchRun.include(stopOrder, (inner) => run({ handler: withSchemas(inner), middleware }));
    for (const [number, assign] of this.#runner.waiting) {
      if (assign.assignment.batch?.id !== batch?.id) break;
      if (this.#runner.start(assign, execute)) this.#batchOf.set(number, started.add(number));
      // A mesh that is not fully upgraded forms no batches.
      if (batch === undefined) break;
    }
    if (started.size > 0) this.#runningBatches += 1;
    batchRun.seal();
    return started.size > 0;
  }

  #leaveBatch(number: AttemptNumber): void {
    const batch = this.#batchOf.get(number);
    if (batch === undefined) return;
    this.#batchOf.delete(number);
    batch.delete(number);
    if (batch.size === 0) this.#runningBatches -= 1;
  }
}
