// An attempt's stop request, and the AbortSignal that exposes it to the handler. The signal is created lazily,
// because it costs more than the rest of starting an attempt.
import { type AbortReason, AttemptAborted } from "./handler.js";

export class StopOrder {
  /** The worker is shutting down. The attempt may finish, but hands its task back before another step. */
  isDraining = false;
  readonly #poll: (() => void) | undefined;
  #reason: AbortReason | undefined;
  #controller: AbortController | undefined;
  #listener: ((reason: AbortReason) => void) | undefined;

  /**
   * @param poll called before each check, to deliver a pending stop request that a handler that never yields
   *   would leave unread
   */
  constructor(poll?: () => void) {
    this.#poll = poll;
  }

  /** Whether the attempt must stop. */
  get isRequested(): boolean {
    if (this.#reason === undefined) this.#poll?.();
    return this.#reason !== undefined;
  }

  /**
   * Whether the handler's return value must be ignored. A handler that has the signal may return early with
   * partial work. One that never accessed the signal has finished its work, even if the lease expired
   * meanwhile.
   */
  get voidsResult(): boolean {
    return this.isRequested && (this.#reason !== "lease-lost" || this.#controller !== undefined);
  }

  /** Its reason is an `AttemptAborted`. */
  get signal(): AbortSignal {
    if (this.#reason === undefined) this.#poll?.();
    if (this.#controller === undefined) {
      this.#controller = new AbortController();
      if (this.#reason !== undefined) this.#controller.abort(new AttemptAborted(this.#reason));
    }
    return this.#controller.signal;
  }

  /** Requests that the attempt stop. Only the first call has an effect. */
  request(reason: AbortReason): void {
    if (this.#reason !== undefined) return;
    this.#reason = reason;
    this.#listener?.(reason);
    this.#controller?.abort(new AttemptAborted(reason));
  }

  /** Sets the single listener, which is called when the stop is requested. */
  onRequested(listener: (reason: AbortReason) => void): void {
    this.#listener = listener;
    if (this.#reason !== undefined) listener(this.#reason);
  }
}
