// Holds the current role, leader and term, and notifies listeners and waiters of changes.
import type { SoftState } from "./core/index.js";

interface Wait {
  /** Resolves the waiter if the state satisfies it, and returns whether it did. */
  readonly see: (state: SoftState) => boolean;
  readonly reject: (error: Error) => void;
  readonly giveUp: GiveUp | undefined;
}

export interface GiveUp {
  /** Monotonic time. */
  readonly atMs: number;
  readonly error: Error;
}

export class SoftStates {
  readonly #waits = new Set<Wait>();
  readonly #listeners = new Listeners<SoftState>();
  #current: SoftState;

  constructor({ role, leader, term }: SoftState) {
    this.#current = { role, leader, term };
  }

  get current(): SoftState {
    return this.#current;
  }

  /** Calls the listener on each change. Returns a function that unsubscribes. */
  listen(listener: (state: SoftState) => void): () => void {
    return this.#listeners.add(listener);
  }

  /** Resolves with the first defined value that `pick` returns for a future state. */
  next<Value>(pick: (state: SoftState) => Value | undefined, giveUp?: GiveUp): Promise<Value> {
    return new Promise((resolve, reject) => {
      const see = (state: SoftState): boolean => {
        const value = pick(state);
        if (value !== undefined) resolve(value);
        return value !== undefined;
      };
      this.#waits.add({ see, reject, giveUp });
    });
  }

  /** Notifies waiters first, then listeners. */
  changed(state: SoftState): void {
    this.#current = state;
    for (const wait of this.#waits) if (wait.see(state)) this.#waits.delete(wait);
    this.#listeners.tell(state);
  }

  /** Rejects waiters that have timed out. */
  expire(nowMs: number): void {
    for (const wait of this.#waits) {
      if (wait.giveUp === undefined || wait.giveUp.atMs > nowMs) continue;
      this.#waits.delete(wait);
      wait.reject(wait.giveUp.error);
    }
  }

  rejectAll(error: Error): void {
    for (const { reject } of this.#waits) reject(error);
    this.#waits.clear();
  }
}

// A set of event listeners.

export class Listeners<Event> {
  readonly #all = new Set<(event: Event) => void>();

  /** Returns a function that unsubscribes. */
  add(listener: (event: Event) => void): () => void {
    this.#all.add(listener);
    return () => this.#all.delete(listener);
  }

  tell(event: Event): void {
    for (const listener of this.#all) listener(event);
  }
}
