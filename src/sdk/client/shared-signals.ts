// Signals that many calls share, such as that of one request of an application: each has one listener here,
// since thousands at one signal are slow to take away again, and Node.js warns of more than ten.
import type { OpenCall } from "./open-call.js";

interface Shared {
  readonly calls: Set<OpenCall>;
  readonly listener: () => void;
}

export class SharedSignals {
  readonly #shared = new Map<AbortSignal, Shared>();

  /** From now on `call` is aborted where `signal` is, with its reason. */
  join(signal: AbortSignal, call: OpenCall): void {
    const known = this.#shared.get(signal);
    if (known !== undefined) {
      known.calls.add(call);
      return;
    }
    const calls = new Set([call]);
    const listener = (): void => {
      for (const one of calls) one.abort(signal.reason);
    };
    signal.addEventListener("abort", listener, { once: true });
    this.#shared.set(signal, { calls, listener });
  }

  /** The call has ended. */
  leave(signal: AbortSignal, call: OpenCall): void {
    const shared = this.#shared.get(signal);
    shared?.calls.delete(call);
    if (shared === undefined || shared.calls.size > 0) return;
    signal.removeEventListener("abort", shared.listener);
    this.#shared.delete(signal);
  }
}
