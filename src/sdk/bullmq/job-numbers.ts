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
const BLOCK_TTL_MS = 10_000;

export class JobNumbers {
  readonly #variables: Variables;
  /** The counter as it was last seen. */
  #counter: Stored<number> | undefined;
  #used = 0;
  #reserved = 0;
  #blockSize = MIN_BLOCK;
  #expiresAtMs = 0;
  #lastAllocation: Promise<unknown> = Promise.resolve();

  constructor(variables: Variables) {
    this.#variables = variables;
  }

  /** Returns the first of `count` consecutive numbers. Calls are served in order. */
  allocate(count: number): Promise<number> {
    const first = this.#lastAllocation.then(async () => {
      const isFresh = monotonicMs() < this.#expiresAtMs;
      if (!isFresh || this.#used + count > this.#reserved) await this.#reserve(count, isFresh);
      this.#used += count;
      return this.#used - count + 1;
    });
    this.#lastAllocation = first.catch(() => undefined);
    return first;
  }

  async #reserve(count: number, isBusy: boolean): Promise<void> {
    this.#blockSize = isBusy ? Math.min(4 * this.#blockSize, MAX_BLOCK) : MIN_BLOCK;
    // The rest of the block still belongs to this process, unless the counter has changed.
    let lastUsed = this.#counter?.value === this.#reserved ? this.#used : undefined;
    for (;;) {
      lastUsed ??= Math.max(this.#counter?.value ?? 0, this.#reserved);
      const value = Math.max(lastUsed + Math.max(count, this.#blockSize), this.#reserved);
      const startedAtMs = monotonicMs();
      const { isWritten, current } = await this.#variables.replace(COUNTER_KEY, this.#counter, {
        value,
      });
      this.#counter = current;
      if (isWritten) {
        this.#used = lastUsed;
        this.#reserved = value;
        this.#expiresAtMs = startedAtMs + BLOCK_TTL_MS;
        return;
      }
      lastUsed = undefined;
    }
  }
}
