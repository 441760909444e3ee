// The application's own thread, as the thread that speaks to the mesh sees it: handlers run there.
import {
  type HandlerPlace,
  type PlacedAttempt,
  PlaceEvents,
} from "../../../worker/attempts/handler-place.js";
import type { AttemptResult } from "../../../worker/attempts/outcome.js";
import { BatchSender } from "../../../worker/protocol/batch-sender.js";
import { HostedAttempts } from "../../../worker/protocol/hosted-attempts.js";
import type { SharedCell } from "../../../worker/protocol/shared-cell.js";
import { NOT_STARTED, StuckWatch } from "../../../worker/protocol/stuck-watch.js";
import type { FromApplication, ToApplication } from "../messages.js";

export class ApplicationPlace implements HandlerPlace {
  readonly events = new PlaceEvents();
  readonly hasFree = true;
  readonly #watch: StuckWatch;
  readonly #outbox: BatchSender<ToApplication>;
  readonly #attempts = new HostedAttempts((command) => this.say(command), this.events);

  constructor(send: (batch: readonly ToApplication[]) => void, cell: SharedCell) {
    this.#outbox = new BatchSender(send);
    this.#watch = new StuckWatch({
      attempts: this.#attempts.open,
      lastNumber: () => this.#attempts.lastNumber,
      cell,
      ping: () => this.#outbox.add({ kind: "ping" }),
      onChange: () => this.events.emit("changed"),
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

  drain(): void {
    this.#attempts.drain();
  }

  run(attempt: PlacedAttempt): Promise<AttemptResult> {
    const result = this.#attempts.run(attempt);
    this.#watch.assigned(attempt.assignment);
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
