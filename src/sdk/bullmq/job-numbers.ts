// Numbers the jobs that have no ID of their own. A process reserves blocks from the queue's counter, so most
// jobs need no extra call. Numbers are unique, and consecutive as long as one process adds the jobs.
import { monotonicMs } from "../../worker/attempts/real-time.js";
import type { Stored, Variables } from "./variables.js";

export const COUNTER_KEY = "last-id";

const MIN_BLOCK = 100;
const MAX_BLOCK = 100_000;
/**
 * A block expires after this time, because a mesh that is restored or replaced may hand out its numbers again.
 */
const BLOCK_MS = 10_000;

export class JobNumbers {
  readonly #variables: Variables;
  /** The counter as it was last seen. */
  #counter: Stored<number> | undefined;
  #used = 0;
  #reserved = 0;
  #size = MIN_BLOCK;
  #expiresAtMs = 0;
  #lastTake: Promise<unknown> = Promise.resolve();

  constructor(variables: Variables) {
    this.#variables = variables;
  }

  /** Returns the first of `count` consecutive numbers. Calls are served in order. */
  take(count: number): Promise<number> {
    const first = this.#lastTake.then(async () => {
      const isFresh = monotonicMs() < this.#expiresAtMs;
      if (!isFresh || this.#used + count > this.#reserved) await this.#reserve(count, isFresh);
      this.#used += count;
      return this.#used - count + 1;
    });
    this.#lastTake = first.catch(() => undefined);
    return first;
  }

  async #reserve(count: number, isBusy: boolean): Promise<void> {
    this.#size = isBusy ? Math.min(4 * this.#size, MAX_BLOCK) : MIN_BLOCK;
    // The rest of the block is still this process's, unless the counter has changed.
    let after = this.#counter?.value === this.#reserved ? this.#used : undefined;
    for (;;) {
      after ??= Math.max(this.#counter?.value ?? 0, this.#reserved);
      const value = Math.max(after + Math.max(count, this.#size), this.#reserved);
      const startedAtMs = monotonicMs();
      const { isWritten, current } = await this.#variables.replace(COUNTER_KEY, this.#counter, {
        value,
      });
      this.#counter = current;
      if (isWritten) {
        this.#used = after;
        this.#reserved = value;
        this.#expiresAtMs = startedAtMs + BLOCK_MS;
        return;
      }
      after = undefined;
    }
  }
}
