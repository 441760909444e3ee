// The rate limit state of concurrency keys. It changes only by applying the log, so it survives a leader
// change. A key whose allowance has refilled is equivalent to an unknown key, and is removed.
import type { RateLimit } from "../../gen/mesh/v1/queue.js";
import type { KeyRatesRecord } from "../../gen/mesh/v1/snapshot.js";
import { afterStart, nextStartMs, type RateState, afterLimitChange, UNUSED_RATE } from "./gcra.js";

/**
 * The limit across all queues. Further keys wait for capacity, because evicting a key would break its rate
 * limit.
 */
export const MAX_RATE_LIMITED_KEYS = 200_000;
/** Keys that a queue may have even if other queues have filled the table. */
const RESERVED_KEYS_PER_QUEUE = 100;
const SWEEP_INTERVAL_MS = 1_000;
const KEYS_PER_RECORD = 1_000;

export class KeyRates {
  readonly #byQueue = new Map<string, Map<string, RateState>>();
  #size = 0;
  #sweepAtMs = 0;

  get size(): number {
    return this.#size;
  }

  /** The earliest time at which the key may start a task. */
  nextStartMs(queue: string, key: string, rate: RateLimit): number {
    const state = this.#byQueue.get(queue)?.get(key);
    if (state !== undefined) return nextStartMs(rate, state);
    return this.hasCapacityFor(queue, key) ? 0 : this.#sweepAtMs;
  }

  hasCapacityFor(queue: string, key: string): boolean {
    if (this.#size < MAX_RATE_LIMITED_KEYS) return true;
    const keys = this.#byQueue.get(queue);
    return keys === undefined || keys.size < RESERVED_KEYS_PER_QUEUE || keys.has(key);
  }

  recordStart(queue: string, key: string, rate: RateLimit, atMs: number): void {
    this.sweep(atMs);
    const state = this.#byQueue.get(queue)?.get(key) ?? UNUSED_RATE;
    this.#set(queue, key, afterStart(rate, state, atMs));
  }

  /** Applies the queue's new per-key rate, or its removal, from `atMs` on. */
  changeRate(queue: string, rate: RateLimit | undefined, atMs: number): void {
    const keys = this.#byQueue.get(queue);
    if (keys === undefined) return;
    if (rate === undefined) {
      this.#size -= keys.size;
      this.#byQueue.delete(queue);
    } else for (const [key, state] of keys) keys.set(key, afterLimitChange(rate, state, atMs));
  }

  /** Removes refilled keys, at most once per interval. */
  sweep(atMs: number): void {
    // An empty table restarts the interval, because its snapshot has no record to carry it.
    if (this.#size > 0 && atMs < this.#sweepAtMs) return;
    this.#sweepAtMs = atMs + SWEEP_INTERVAL_MS;
    for (const [queue, keys] of this.#byQueue) {
      this.#size -= keys.size;
      for (const [key, { wholeMs }] of keys) if (wholeMs < atMs - 1) keys.delete(key);
      this.#size += keys.size;
      if (keys.size === 0) this.#byQueue.delete(queue);
    }
  }

  toSnapshot(): KeyRatesRecord[] {
    const records: KeyRatesRecord[] = [];
    for (const [queue, states] of this.#byQueue) {
      const entries = Array.from(states, ([key, { wholeMs, parts }]) => ({ key, wholeMs, parts }));
      for (let offset = 0; offset < entries.length; offset += KEYS_PER_RECORD) {
        records.push({
          queue,
          sweepAtMs: this.#sweepAtMs,
          keys: entries.slice(offset, offset + KEYS_PER_RECORD),
        });
      }
    }
    return records;
  }

  restore(records: readonly KeyRatesRecord[]): void {
    this.#byQueue.clear();
    this.#size = 0;
    for (const { queue, sweepAtMs, keys } of records) {
      this.#sweepAtMs = sweepAtMs;
      for (const { key, wholeMs, parts } of keys) this.#set(queue, key, { wholeMs, parts });
    }
  }

  #set(queue: string, key: string, state: RateState): void {
    const keys = this.#byQueue.get(queue) ?? new Map<string, RateState>();
    if (!keys.has(key)) this.#size += 1;
    this.#byQueue.set(queue, keys.set(key, state));
  }
}
