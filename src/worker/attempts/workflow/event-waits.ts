// Passes the event of a wait that has lost a race on to the next wait of its name. JavaScript cannot cancel the loser,
// so in a loop such as `Promise.race([ctx.waitForEvent("message"), ctx.sleep("idle", ms)])` it would drop a message.
import { never } from "../replay/run-state.js";

interface Wait {
  readonly name: string;
  /** Resolves with undefined after a timeout. */
  readonly event: Promise<unknown>;
  state: "open" | "received" | "timed-out" | "replaced";
}

export class EventWaits {
  /** The promises that the handler has received, and those that it has derived from them. */
  readonly #waits = new WeakMap<object, Wait>();
  /** The losers that the handler has not used since, oldest first. */
  readonly #lost = new Set<Wait>();

  /** @param start starts a wait for the next event of the name */
  wait(name: string, start: () => Promise<unknown>): Promise<unknown> {
    const loser = [...this.#lost].find((one) => one.name === name && one.state !== "timed-out");
    if (loser !== undefined) {
      this.#lost.delete(loser);
      loser.state = "replaced";
    }
    const wait: Wait = { name, event: loser?.event ?? start(), state: "open" };
    const received = wait.event.then((value) => {
      if (wait.state === "replaced") return never();
      wait.state = value === undefined ? "timed-out" : "received";
      return value;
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
