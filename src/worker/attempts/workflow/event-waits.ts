// Passes the event of a wait that has lost a race on to the next wait of its name. JavaScript cannot cancel the loser,
// so in a loop such as `Promise.race([ctx.waitForEvent("message"), ctx.sleep("idle", ms)])` it would drop a message.

interface Wait {
  readonly name: string;
  /** Resolves with undefined after a timeout. */
  readonly event: Promise<unknown>;
  state: "open" | "received" | "timed-out" | "replaced";
}

interface WaitSource {
  /** Starts a wait for the next event of the name. */
  start(withTimeout: boolean): Promise<unknown>;
  /** Starts the call's timeout alone. Undefined if it has none. */
  startTimeout(): Promise<unknown> | undefined;
}

export class EventWaits {
  /** The promises that the handler has received, and those that it has derived from them. */
  readonly #waits = new WeakMap<object, Wait>();
  /** The losers that the handler has not used since, oldest first. */
  readonly #lost = new Set<Wait>();

  wait(name: string, source: WaitSource): Promise<unknown> {
    const loser = [...this.#lost].find((one) => one.name === name && one.state !== "timed-out");
    if (loser !== undefined) {
      this.#lost.delete(loser);
      loser.state = "replaced";
    }
    // The loser's timeout does not apply to this call.
    const inherited = loser?.event.then((value) =>
      value === undefined ? source.start(false) : value,
    );
    const wait: Wait = { name, event: inherited ?? source.start(true), state: "open" };
    const received = new Promise((resolve, reject) => {
      const settle = (value: unknown): void => {
        if (wait.state !== "open") return;
        wait.state = value === undefined ? "timed-out" : "received";
        resolve(value);
      };
      wait.event.then(settle, reject);
      if (loser === undefined) return;
      source.startTimeout()?.then(() => {
        if (wait.state === "open") this.#lost.add({ ...wait });
        settle(undefined);
      }, reject);
    });
    return this.#track(received, wait);
  }

  onRaceDecided(members: readonly unknown[]): void {
    for (const member of members) {
      const wait = this.#waits.get(member as object);
      if (wait?.state === "open") this.#lost.add(wait);
    }
  }

  /** `await`, `then` and the combinators all read a promise's constructor. */
  #track(promise: Promise<unknown>, wait: Wait): Promise<unknown> {
    const nativeThen = promise.then.bind(promise);
    const then = (...callbacks: Parameters<typeof nativeThen>): Promise<unknown> =>
      this.#track(nativeThen(...callbacks), wait);
    const readConstructor = (): PromiseConstructor => {
      this.#lost.delete(wait);
      return Promise;
    };
    this.#waits.set(promise, wait);
    return Object.defineProperties(promise, {
      constructor: { get: readConstructor, configurable: true },
      then: { value: then, configurable: true, writable: true },
    });
  }
}
