// The connection thread's view of the application thread, in which the handlers run.
import { type HandlerPlace, PlaceEvents } from "../../../worker/attempts/executor/handler-place.js";
import { BatchSender } from "../../../worker/protocol/batch-sender.js";
import type { SharedCell } from "../../../worker/protocol/shared-cell.js";
import { BLOCKED_LOOP_REASON, WatchedAttempts } from "../../../worker/protocol/watched-attempts.js";
import type { ToApplication } from "../messages.js";

export class ApplicationPlace extends WatchedAttempts implements HandlerPlace {
  readonly hasFreeSlot = true;
  readonly #outbox: BatchSender<ToApplication>;

  constructor(send: (batch: readonly ToApplication[]) => void, cell: SharedCell) {
    const outbox = new BatchSender(send);
    super((command) => outbox.add(command), new PlaceEvents(), cell);
    this.#outbox = outbox;
  }

  get rejection(): string | undefined {
    return this.stuck === undefined ? undefined : BLOCKED_LOOP_REASON;
  }

  /** Sends a message that is not about an attempt. */
  send(message: ToApplication): void {
    this.#outbox.add(message);
  }

  close(): Promise<void> {
    this.stopWatching();
    this.#outbox.flush();
    return Promise.resolve();
  }
}
