// The application's own thread, as the thread that speaks to the mesh sees it: handlers run there.
import { PassingMap } from "../../../platform/collections/passing-map.js";
import type { TaskAssignment } from "../../../worker/attempts/attempt.js";
import type { AttemptListener } from "../../../worker/attempts/attempt-context.js";
import type { HandlerPlace } from "../../../worker/attempts/handler-place.js";
import type { AttemptResult } from "../../../worker/attempts/outcome.js";
import { BatchSender } from "../../../worker/protocol/batch-sender.js";
import { hearWords, type AttemptNumber } from "../../../worker/protocol/messages.js";
import type { SharedCell } from "../../../worker/protocol/shared-cell.js";
import type { StopOrder } from "../../../worker/attempts/stop-order.js";
import { NOT_STARTED, StuckWatch } from "../../../worker/protocol/stuck-watch.js";
import type { FromApplication, ToApplication } from "../messages.js";

interface Attempt {
  readonly assignment: TaskAssignment;
  readonly listener: AttemptListener;
  readonly settle: (result: AttemptResult) => void;
}

export class ApplicationPlace implements HandlerPlace {
  readonly hasFree = true;
  readonly #watch: StuckWatch;
  readonly #listeners: (() => void)[] = [];
  readonly #outbox: BatchSender<ToApplication>;
  readonly #attempts = new PassingMap<AttemptNumber, Attempt>();
  #lastNumber = 0;

  constructor(send: (batch: readonly ToApplication[]) => void, cell: SharedCell) {
    this.#outbox = new BatchSender(send);
    this.#watch = new StuckWatch({
      attempts: this.#attempts,
      lastNumber: () => this.#lastNumber,
      cell,
      ping: () => this.#outbox.add({ kind: "ping" }),
      onChange: () => this.#listeners.forEach((listener) => listener()),
    });
  }

  /** Something else than an attempt. */
  say(message: ToApplication): void {
    this.#outbox.add(message);
  }

  /** Why the application starts nothing; undefined if its event loop is responsive. */
  get stuck(): string | undefined {
    return this.#watch.cause;
  }

  get refusal(): string | undefined {
    return this.stuck === undefined ? undefined : NOT_STARTED;
  }

  onChange(listener: () => void): void {
    this.#listeners.push(listener);
  }

  run(
    assignment: TaskAssignment,
    maxResultBytes: number,
    order: StopOrder,
    listener: AttemptListener,
  ): Promise<AttemptResult> {
    this.#lastNumber += 1;
    const number = this.#lastNumber;
    return new Promise((settle) => {
      this.#attempts.set(number, { assignment, listener, settle });
      this.#outbox.add({ kind: "assign", number, assignment, maxResultBytes });
      this.#watch.assigned(assignment);
      order.onGiven((reason) => {
        if (this.#attempts.has(number)) this.#outbox.add({ kind: "cancel", number, reason });
      });
    });
  }

  /** What the application says of its attempts. */
  take(message: Exclude<FromApplication, { readonly kind: "stop" }>): void {
    if (message.kind === "pong") {
      this.#watch.pong();
      return;
    }
    const attempt = this.#attempts.get(message.number);
    switch (message.kind) {
      case "started":
        attempt?.listener.started?.();
        break;
      case "progress":
      case "line":
      case "ask":
        hearWords(message, attempt?.listener, this.#outbox);
        break;
      case "report":
        this.#attempts.delete(message.number);
        attempt?.listener.ran?.(message.startedAtMs, message.tookMs);
        attempt?.settle(message.result);
        break;
    }
  }

  returnPrefetched(): void {
    this.#watch.returnPrefetched();
  }

  /** Sends what was said. */
  close(): Promise<void> {
    this.#watch.stop();
    this.#outbox.flush();
    return Promise.resolve();
  }
}
