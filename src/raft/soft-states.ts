// Holds the current role, leader and term, and notifies listeners and waiters of changes.
import type { SoftState } from "./core/index.js";

interface Waiter {
  /** Resolves the waiter if the state satisfies it, and returns whether it did. */
  readonly tryResolve: (state: SoftState) => boolean;
  readonly reject: (error: Error) => void;
  readonly deadline: WaitDeadline | undefined;
}

export interface WaitDeadline {
  /** Monotonic time. */
  readonly atMs: number;
  readonly error: Error;
}

export class SoftStateTracker {
  readonly #waiters = new Set<Waiter>();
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
  next<Value>(
    pick: (state: SoftState) => Value | undefined,
    deadline?: WaitDeadline,
  ): Promise<Value> {
    return new Promise((resolve, reject) => {
      const tryResolve = (state: SoftState): boolean => {
        const value = pick(state);
        if (value !== undefined) resolve(value);
        return value !== undefined;
      };
      this.#waiters.add({ tryResolve, reject, deadline });
    });
  }

  /** Notifies waiters first, then listeners. */
  update(state: SoftState): void {
    this.#current = state;
    for (const waiter of this.#waiters) if (waiter.tryResolve(state)) this.#waiters.delete(waiter);
    this.#listeners.emit(state);
  }

  /** Rejects waiters that have timed out. */
  expire(nowMs: number): void {
    for (const waiter of this.#waiters) {
      if (waiter.deadline === undefined || waiter.deadline.atMs > nowMs) continue;
      this.#waiters.delete(waiter);
      waiter.reject(waiter.deadline.error);
    }
  }

  rejectAll(error: Error): void {
    for (const { reject } of this.#waiters) reject(error);
    this.#waiters.clear();
  }
}

// A set of event listeners.

export class Listeners<Event> {
  readonly #listeners = new Set<(event: Event) => void>();

  /** Returns a function that unsubscribes. */
  add(listener: (event: Event) => void): () => void {
    this.#listeners.add(listener);
    return () => this.#listeners.delete(listener);
  }

  emit(event: Event): void {
    for (const listener of this.#listeners) listener(event);
  }
}
