// Runs the application's handlers in its own thread, as the thread that speaks to the mesh tells.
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
  readonly cell: Pick<SharedCell, "claim" | "prefetchedThrough">;
  readonly slots: number;
  readonly send: (batch: readonly FromApplication[]) => void;
}

/** Invariant: each assign is answered by one report, unless it is recalled. */
export class HandlerRunner {
  readonly #options: HandlerRunnerOptions;
  readonly #outbox: BatchSender<FromApplication>;
  /** Not started yet: what takes them away may be in the same batch, or right behind it. */
  readonly #waiting = new PassingMap<AttemptNumber, Assign>();
  readonly #runner = new AttemptRunner({
    send: (event) => this.#outbox.add(event),
    nowMs: () => Date.now(),
    running: new PassingMap(),
  });
  /** Pending calls of `startNext`. Invariant: scheduled + running <= slots. */
  #scheduled = 0;
  /** Handlers that have not returned, including aborted ones. */
  #active = 0;
  #onIdle: (() => void) | undefined;

  constructor(options: HandlerRunnerOptions) {
    this.#options = options;
    this.#outbox = new BatchSender((batch) => options.send(batch));
  }

  take(command: AttemptCommand): void {
    if (command.kind === "assign") this.#waiting.set(command.number, command);
    else this.#runner.take(command);
    if (command.kind === "cancel") {
      const { number } = command;
      if (this.#waiting.delete(number)) this.#giveBack(number, "it was told to stop");
      // The mesh counts the slot as free, even if the handler ignores its signal.
      this.#runner.running.delete(number);
    }
    this.resume();
  }

  /** Schedules a start for each free slot. */
  resume(): void {
    const startable = Math.min(this.#waiting.size, this.#options.slots - this.#runner.running.size);
    // One callback each, so that a handler that finishes immediately settles before the next can block.
    for (; this.#scheduled < startable; this.#scheduled += 1) setImmediate(() => this.#startNext());
  }

  /** Nothing that runs here is this worker's any more, and nobody hears how it ends. */
  abandon(): void {
    this.#waiting.clear();
    for (const [, order] of this.#runner.running) order.give("lease-lost");
  }

  /** Resolves once every handler has returned, or after `maxMs`. */
  async idle(maxMs: number): Promise<void> {
    if (this.#active === 0) return;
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
    for (const [number, assign] of this.#waiting) {
      // Nothing may overtake a late task. The other thread is about to recall it, and then sends a ping.
      if (isLate(assign.assignment) && number > this.#options.cell.prefetchedThrough) return;
      this.#waiting.delete(number);
      if (this.#start(assign)) return;
    }
  }

  /** Returns whether the attempt took a slot. */
  #start(assign: Assign): boolean {
    const { number, assignment } = assign;
    const isPrefetched = assignment.startByMs !== undefined;
    const handler = this.#options.handlers.get(assignment.type);
    // Handlers before it in this turn may have held up the thread for longer than the lease.
    if (handler === undefined || !this.#options.lease.isHeld) {
      this.#giveBack(number, isPrefetched ? UNSTARTED : LEASE_HAD_RUN_OUT);
      return false;
    }
    if (!this.#options.cell.claim(number, isPrefetched)) return false;
    // The other thread runs the timeout. It must learn of the start and the end before a handler can block.
    const isTimed = assignment.timeoutMs > 0;
    if (isTimed) {
      this.#outbox.add({ kind: "started", number });
      this.#outbox.flush();
    }
    const order = this.#runner.open(number);
    const { middleware } = this.#options;
    const startedAtMs = Date.now();
    const beganMs = performance.now();
    this.#active += 1;
    void this.#runner.run(assign, order, { handler, middleware }).then((result) => {
      this.#active -= 1;
      if (this.#active === 0) this.#onIdle?.();
      this.#runner.running.delete(number);
      this.#outbox.add({
        kind: "report",
        number,
        result,
        ran: { startedAtMs, tookMs: performance.now() - beganMs },
      });
      if (isTimed) this.#outbox.flush();
      this.resume();
    });
    return true;
  }

  #giveBack(number: AttemptNumber, reason: string): void {
    const result = { kind: "given-back", reason, lost: false } as const;
    this.#outbox.add({
      kind: "report",
      number,
      result,
      ran: { startedAtMs: Date.now(), tookMs: 0 },
    });
  }
}
