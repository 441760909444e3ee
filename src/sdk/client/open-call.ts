// One call that is under way, and what ends it before its answer. It makes an AbortSignal only where one is
// asked for: a submission needs none, and with a signal and a listener each took 16 µs here in place of 2.
import type { CallLimits } from "../../rpc/calls/mesh-caller.js";

export class OpenCall {
  #isAborted = false;
  #reason: unknown;
  #controller: AbortController | undefined;
  readonly #retryForMs: number;
  readonly #onAbort: (reason: unknown) => void;

  /** @param onAbort is told the reason, once */
  constructor(retryForMs: number, onAbort: (reason: unknown) => void) {
    this.#retryForMs = retryForMs;
    this.#onAbort = onAbort;
  }

  get aborted(): boolean {
    return this.#isAborted;
  }

  get reason(): unknown {
    return this.#reason;
  }

  /** What those are held to who answer the call. */
  get limits(): CallLimits & { readonly signal: AbortSignal; readonly retryForMs: number } {
    this.#controller ??= new AbortController();
    if (this.#isAborted) this.#controller.abort(this.#reason);
    return { signal: this.#controller.signal, retryForMs: this.#retryForMs };
  }

  abort(reason: unknown): void {
    if (this.#isAborted) return;
    this.#isAborted = true;
    this.#reason = reason;
    this.#controller?.abort(reason);
    this.#onAbort(reason);
  }
}
