// Batches the messages of one event loop turn, so that they cross the thread or process boundary together.
import { builtins } from "../attempts/builtins.js";

/** If the event loop is blocked for longer than this, the next message flushes the batch. */
const MAX_WAIT_MS = 20;

export class BatchSender<Message> {
  readonly #send: (batch: readonly Message[]) => void;
  #batch: Message[] = [];
  #batchStartedAtMs = 0;
  #scheduled: NodeJS.Immediate | undefined;

  constructor(send: (batch: readonly Message[]) => void) {
    this.#send = send;
  }

  add(message: Message): void {
    // Avoids `push`, which a handler may have replaced.
    this.#batch[this.#batch.length] = message;
    if (this.#scheduled === undefined) {
      this.#batchStartedAtMs = builtins.elapsedMs();
      this.#scheduled = builtins.setImmediate(() => this.flush());
    } else if (builtins.elapsedMs() - this.#batchStartedAtMs > MAX_WAIT_MS) {
      this.flush();
    }
  }

  /** Sends the pending messages immediately. Call it before exiting, and before code that may never yield. */
  flush(): void {
    builtins.clearImmediate(this.#scheduled);
    this.#scheduled = undefined;
    if (this.#batch.length === 0) return;
    const batch = this.#batch;
    this.#batch = [];
    this.#send(batch);
  }
}
