// Links calls to abort signals that many of them share, such as that of an application request or of a closing client.

type Abortable = Pick<AbortController, "abort">;

interface SharedSignal {
  readonly calls: Set<Abortable>;
  readonly listener: () => void;
}

/** Keeps one listener on each signal. Removing thousands of listeners is slow, and Node.js warns above ten. */
export class SharedSignals {
  readonly #shared = new WeakMap<AbortSignal, SharedSignal>();

  /** Aborts `call` when `signal` aborts, with the same reason. */
  join(signal: AbortSignal, call: Abortable): void {
    const known = this.#shared.get(signal);
    if (known !== undefined) {
      known.calls.add(call);
      return;
    }
    const calls = new Set([call]);
    const listener = (): void => {
      for (const sharingCall of calls) sharingCall.abort(signal.reason);
    };
    signal.addEventListener("abort", listener, { once: true });
    this.#shared.set(signal, { calls, listener });
  }

  /** Unregisters a finished call. */
  leave(signal: AbortSignal, call: Abortable): void {
    const shared = this.#shared.get(signal);
    shared?.calls.delete(call);
    if (shared === undefined || shared.calls.size > 0) return;
    signal.removeEventListener("abort", shared.listener);
    this.#shared.delete(signal);
  }
}
