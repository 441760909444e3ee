// Starts the application's handlers in its own thread, as slots become free.
import { PassingMap } from "../../platform/collections/passing-map.js";
import type { TaskHandler, WorkerMiddleware } from "../../worker/attempts/handler.js";
import { AttemptRunner } from "../../worker/host/attempt-runner.js";
import { BatchSender } from "../../worker/protocol/batch-sender.js";
import type { Assign, AttemptCommand, AttemptNumber } from "../../worker/protocol/messages.js";
import type { SharedCell } from "../../worker/protocol/shared-cell.js";
import type { LeaseCell, FromApplication } from "./messages.js";
import { isLate } from "../../worker/attempts/start-limit.js";
import { LEASE_HAD_RUN_OUT, UNSTARTED } from "../../contract/worker-protocol.js";

export interface HandlerRunnerOptions {
  readonly handlers: ReadonlyMap<string, TaskHandler>;
  readonly middleware?: readonly WorkerMiddleware[];
  readonly lease: Pick<LeaseCell, "isHeld">;
  readonly cell: Pick<SharedCell, "claim" | "recallsSent" | "prefetchedThrough">;
  readonly slots: number;
  readonly send: (batch: readonly FromApplication[]) => void;
}

export class HandlerRunner {
  readonly #options: HandlerRunnerOptions;
  readonly #runner: AttemptRunner;
  /** Aborted attempts whose handlers have not returned. The mesh counts their slots as free. */
  readonly #aborted = new Set<AttemptNumber>();
  /** Pending calls of `startNext`. Each has a slot reserved. */
  #scheduled = 0;
  #onIdle: (() => void) | undefined;

  constructor(options: HandlerRunnerOptions) {
    this.#options = options;
    const outbox = new BatchSender(options.send);
    this.#runner = new AttemptRunner({
      outbox,
      createMap: () => new PassingMap(),
      cell: options.cell,
      reportsTimes: true,
      onFinished: ({ number, assignment }) => {
        this.#aborted.delete(number);
        // The other thread must stop the timeout before the next handler can block.
        if (assignment.timeoutMs > 0) outbox.flush();
        if (this.#runner.running.size === 0) this.#onIdle?.();
        this.resume();
      },
    });
  }

  take(command: AttemptCommand): void {
    this.#runner.take(command);
    if (command.kind === "cancel" && this.#runner.running.get(command.number))
      this.#aborted.add(command.number);
    this.resume();
  }

  /** Schedules a start for each free slot. */
  resume(): void {
    const { waiting, running } = this.#runner;
    const freeSlots = this.#options.slots - running.size + this.#aborted.size;
    const startable = Math.min(waiting.size, freeSlots);
    // One callback each, so that a handler that finishes immediately settles before the next can block.
    for (; this.#scheduled < startable; this.#scheduled += 1) setImmediate(() => this.#startNext());
  }

  /** The connection thread has exited, so the worker no longer owns its attempts. */
  abandon(): void {
    this.#runner.waiting.clear();
    for (const [, order] of this.#runner.running) order.give("lease-lost");
  }

  /** Resolves once every handler has returned, or after `maxMs`. */
  async idle(maxMs: number): Promise<void> {
    if (this.#runner.running.size === 0) return;
    await new Promise<void>((resolve) => {
      const timer = setTimeout(resolve, maxMs);
      this.#onIdle = () => {
        clearTimeout(timer);
        resolve();
      };
    });
  }

  #startNext(): void {
    this.#scheduled -= 1;
    for (const [number, assign] of this.#runner.waiting) {
      if (!this.#runner.mayStart) return;
      // Nothing may overtake a late task. The other thread is about to recall it, and then sends a ping.
      if (isLate(assign.assignment) && number > this.#options.cell.prefetchedThrough) return;
      if (this.#start(assign)) return;
    }
  }

  /** Returns whether the attempt took a slot. */
  #start(assign: Assign): boolean {
    const { handlers, middleware, lease } = this.#options;
    const { type, startByMs } = assign.assignment;
    const handler = handlers.get(type);
    // Earlier handlers in this turn may have blocked the thread for longer than the lease.
    if (handler !== undefined && lease.isHeld)
      return this.#runner.start(assign, (run) => run({ handler, middleware }));
    this.#runner.giveBack(assign.number, startByMs === undefined ? LEASE_HAD_RUN_OUT : UNSTARTED);
    return false;
  }
}
