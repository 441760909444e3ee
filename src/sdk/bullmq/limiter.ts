// The `limiter` of BullMQ's workers: a fixed window that all workers of a queue share, in one variable.
import type { Stored, Variables } from "./variables.js";

const KEY = "limiter";

export class Limiter {
  readonly #limit: { readonly max: number; readonly duration: number };
  readonly #variables: Variables;
  /** The window as it was last seen, which saves a read while no other worker changes it. */
  #window: Stored<number> | undefined;

  constructor(variables: Variables, limit: { readonly max: number; readonly duration: number }) {
    this.#limit = limit;
    this.#variables = variables;
  }

  /** False if the window had capacity when it was last read. */
  get mayBeFull(): boolean {
    return (this.#window?.value ?? 0) >= this.#limit.max;
  }

  /** Returns how long the window stays full, in milliseconds. */
  async waitMs(): Promise<number> {
    this.#window = await this.#variables.get({ key: KEY });
    return this.mayBeFull ? (this.#window?.ttlMs ?? 0) : 0;
  }

  /** Counts the start of a job and returns 0, or returns how long to wait. */
  async tryAcquire(): Promise<number> {
    for (;;) {
      const waitMs = this.mayBeFull ? await this.waitMs() : 0;
      if (waitMs > 0) return waitMs;
      const change = {
        value: (this.#window?.value ?? 0) + 1,
        ttlMs: this.#limit.duration,
        keepsTtl: true,
      };
      const { isWritten, current } = await this.#variables.replace(KEY, this.#window, change);
      this.#window = current;
      if (isWritten) return 0;
    }
  }
}

export async function fillWindow(variables: Variables, ttlMs: number): Promise<void> {
  const value = ttlMs > 0 ? Number.MAX_SAFE_INTEGER : undefined;
  await variables.write({ changes: [{ key: KEY, value, ttlMs: value && ttlMs }] });
}

/** Returns whether there was a window. */
export async function removeWindow(variables: Variables): Promise<boolean> {
  const write = { conditions: [{ key: KEY }], changes: [{ key: KEY, value: undefined }] };
  return (await variables.write(write)).isWritten;
}

/**
 * The remaining time of the window, if at least `maxJobs` have started in it. Without `maxJobs`, -2 means no
 * window.
 */
export async function windowTtlMs(
  variables: Variables,
  maxJobs: number | undefined,
): Promise<number> {
  const window = await variables.get<number>({ key: KEY });
  if (!maxJobs) return window?.ttlMs ?? -2;
  return window !== undefined && window.value >= maxJobs ? (window.ttlMs ?? 0) : 0;
}
