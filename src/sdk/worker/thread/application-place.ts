// The application's own thread, as the thread that speaks to the mesh sees it: handlers run there.
import type { AttemptListener, TaskAssignment } from "../../../worker/attempts/attempt.js";
import type { HandlerPlace } from "../../../worker/attempts/handler-place.js";
import type { AttemptResult } from "../../../worker/attempts/outcome.js";
import type { WakeListener } from "../../../worker/attempts/wake-listener.js";
import { BatchSender } from "../../../worker/protocol/batch-sender.js";
import { HostedAttempts } from "../../../worker/protocol/hosted-attempts.js";
import type { SharedCell } from "../../../worker/protocol/shared-cell.js";
import type { StopOrder } from "../../../worker/attempts/stop-order.js";
import { NOT_STARTED, StuckWatch } from "../../../worker/protocol/stuck-watch.js";
import type { FromApplication, ToApplication } from "../messages.js";

export class ApplicationPlace implements HandlerPlace {
  readonly hasFree = true;
  readonly #watch: StuckWatch;
  readonly #listeners: (() => void)[] = [];
  readonly #outbox: BatchSender<ToApplication>;
  readonly #attempts = new HostedAttempts(
    (command) => this.say(command),
    () => this.#wakes,
  );
  #wakes: WakeListener | undefined;

  constructor(send: (batch: readonly ToApplication[]) => void, cell: SharedCell) {
    this.#outbox = new BatchSender(send);
    this.#watch = new StuckWatch({
      attempts: this.#attempts.open,
      lastNumber: () => this.#attempts.lastNumber,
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

  onWake(listener: WakeListener): void {
    this.#wakes = listener;
  }

  drain(): void {
    this.#attempts.drain();
  }

  run(
    assignment: TaskAssignment,
    maxResultBytes: number,
    order: StopOrder,
    listener: AttemptListener,
  ): Promise<AttemptResult> {
    const result = this.#attempts.run(assignment, maxResultBytes, order, listener);
    this.#watch.assigned(assignment);
    return result;
  }

  /** What the application says of its attempts. */
  take(message: Exclude<FromApplication, { readonly kind: "stop" }>): void {
    if (message.kind === "pong") this.#watch.pong();
    else this.#attempts.take(message);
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
