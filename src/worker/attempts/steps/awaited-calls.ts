// Postpones the suspension of a run with middleware while its handler is evidently doing I/O.
//
// A suspension unwinds the middleware, which may close a connection that the handler is using. Continuing
// the run later cannot undo that. The run therefore keeps its slot while no code awaits any of its calls.
// Its waits are polled meanwhile, so a miscount costs a slot and cannot strand the task.
//
// The count relies on three rules of the ECMAScript specification:
// - `await promise` reads `promise.constructor` and does not call `then`.
// - A combinator, such as Promise.all, reads `constructor` and then passes a built-in function to `then`.
// - Only Promise.race and Promise.any pass the same function to every member.

type Callback = (value: unknown) => unknown;

interface PendingCall {
  subscribers: number;
  /** The call is a member of a combinator, whose other members may be I/O. */
  isCombined: boolean;
}

const COMBINED_LINGER_MS = 500;

export class AwaitedCalls {
  readonly #pending = new Set<PendingCall>();
  /** The members of each race, by its resolve function. */
  readonly #races = new WeakMap<Callback, PendingCall[]>();
  readonly #onAwaited: () => void;

  constructor(onAwaited: () => void) {
    this.#onAwaited = onAwaited;
  }

  /** How long an idle run keeps its slot. */
  get lingerMs(): number {
    const awaited = [...this.#pending].filter(({ subscribers }) => subscribers > 0);
    if (awaited.length === 0) return Infinity;
    return awaited.some(({ isCombined }) => isCombined) ? COMBINED_LINGER_MS : 0;
  }

  /** Returns the promise to give to the caller. */
  watch<Value>(result: Promise<Value>): Promise<Value> {
    const call = { subscribers: 0, isCombined: false };
    this.#pending.add(call);
    const settled = result.finally(() => this.#pending.delete(call));
    return this.#observe(settled, call, false);
  }

  /**
   * @param isCounted whether the promise's next subscriber is already counted, through the `then` call that
   *   created the promise
   */
  #observe<Value>(promise: Promise<Value>, call: PendingCall, isCounted: boolean): Promise<Value> {
    const nativeThen = promise.then.bind(promise);
    // A workflow observes its waits for events in the same way.
    const observed = Object.getOwnPropertyDescriptor(promise, "constructor");
    let wasRead = false;
    const readConstructor = (): PromiseConstructor => {
      observed?.get?.();
      if (!isCounted) call.subscribers += 1;
      isCounted = false;
      wasRead = true;
      this.#onAwaited();
      return Promise;
    };
    const then = (onFulfilled?: Callback, onRejected?: Callback): Promise<unknown> => {
      const isMember = wasRead && isBuiltIn(onFulfilled);
      // The native `then` reads `constructor` again.
      isCounted ||= isMember;
      const derived = nativeThen(
        isMember ? this.#join(onFulfilled, call) : onFulfilled,
        onRejected,
      );
      wasRead = false;
      return this.#observe(derived, call, true);
    };
    return Object.defineProperties(promise, {
      constructor: { get: readConstructor, configurable: true },
      then: { value: then, configurable: true, writable: true },
    });
  }

  /** Returns a replacement for `resolve` that also unsubscribes from all members of its race. */
  #join(resolve: Callback, call: PendingCall): Callback {
    const members = this.#races.get(resolve) ?? [];
    this.#races.set(resolve, members);
    members.push(call);
    call.isCombined = true;
    return (value) => {
      for (const member of members.splice(0)) member.subscribers -= 1;
      return resolve(value);
    };
  }
}

function isBuiltIn(callback: unknown): callback is Callback {
  return (
    typeof callback === "function" &&
    callback.name === "" &&
    String(callback).endsWith("{ [native code] }")
  );
}
