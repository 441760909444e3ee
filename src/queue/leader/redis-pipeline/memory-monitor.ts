// Tracks how full Redis is. Committed entries are applied even above maxmemory, because the entries that free
// memory come later in the log. The limit is enforced on new submissions instead, before they enter the log.
import { repeat, type StopRepeating } from "../../../platform/timers/repeat.js";
import type { RedisMemory } from "../../redis/memory.js";
import type { TaskReader } from "../../redis/reader.js";
import type { MeteredLog } from "../scheduler/metered-log.js";

const REFRESH_INTERVAL_MS = 1_000;
/**
 * Also refresh after this many applied bytes, because a burst of large tasks can fill Redis between two timed
 * readings.
 */
const REFRESH_AFTER_BYTES = 262_144;
/** A Redis that evicts tasks never exceeds maxmemory, and could not be rebuilt if they did not fit below it. */
const EVICTING_SHARE = 0.85;

type LogBytes = Pick<MeteredLog, "appliedBytes" | "unappliedBytes">;

export class MemoryMonitor {
  readonly #reader: Pick<TaskReader, "memory">;
  readonly #log: LogBytes;
  #latest: RedisMemory | undefined;
  /** The log's `appliedBytes` that `#latest` includes. */
  #measuredBytes = 0;
  #isReading = false;
  #stopRefreshing: StopRepeating | undefined;

  constructor(reader: Pick<TaskReader, "memory">, log: LogBytes) {
    this.#reader = reader;
    this.#log = log;
  }

  /** Undefined while Redis does not report its memory. */
  get latest(): RedisMemory | undefined {
    return this.#latest;
  }

  /**
   * Why Redis has no capacity for new tasks, counting the entries that it has yet to apply. Undefined if it has
   * capacity. A Redis that also serves as a cache is always at its limit, but it can evict keys.
   */
  get fullReason(): string | undefined {
    if (this.#latest === undefined || this.#latest.canEvict === true) return undefined;
    if (this.usedShare < 1) return undefined;
    const { maxBytes, evictsTasks } = this.#latest;
    if (evictsTasks === true) {
      return (
        `Redis is close to its maxmemory of ${maxBytes} bytes and would evict tasks, so new ones are rejected: ` +
        "set maxmemory-policy to noeviction, or raise maxmemory"
      );
    }
    return (
      `Redis has reached its maxmemory of ${maxBytes} bytes (OOM), so new tasks are rejected until ` +
      "others finish or expire: raise maxmemory, add workers, or delete dead letters or variables"
    );
  }

  /** Includes the entries that Redis has yet to apply. */
  get usedBytes(): number {
    const { appliedBytes, unappliedBytes } = this.#log;
    return (this.#latest?.usedBytes ?? 0) + appliedBytes - this.#measuredBytes + unappliedBytes;
  }

  /** The share of the usable memory that is taken. */
  get usedShare(): number {
    if (this.#latest === undefined) return 0;
    const { maxBytes, evictsTasks } = this.#latest;
    return this.usedBytes / (maxBytes * (evictsTasks === true ? EVICTING_SHARE : 1));
  }

  start(): void {
    this.#stopRefreshing = repeat(() => void this.#refresh(), REFRESH_INTERVAL_MS);
    void this.#refresh();
  }

  stop(): void {
    this.#stopRefreshing?.();
  }

  /** Call after Redis has applied entries. */
  entriesApplied(): void {
    const hasGrown = this.#log.appliedBytes - this.#measuredBytes >= REFRESH_AFTER_BYTES;
    if (hasGrown || this.fullReason !== undefined) void this.#refresh();
  }

  async #refresh(): Promise<void> {
    if (this.#isReading) return;
    this.#isReading = true;
    const { appliedBytes } = this.#log;
    // During an outage, only limits.unappliedBytes restricts submissions.
    this.#latest = await this.#reader.memory().catch(() => undefined);
    this.#measuredBytes = appliedBytes;
    this.#isReading = false;
  }
}
