// Waits until Redis has applied the log up to an index. The apply script publishes that index over pub/sub.
import type { RedisConnection } from "../../../platform/redis/connection.js";
import { readAppliedEntry } from "./applier.js";
import { QueueError } from "../../../contract/errors.js";
import type { RedisKeys } from "../keys.js";

/** Maximum concurrent waiters. */
const MAX_WAITERS = 10_000;
/** Delay before retrying a failed subscription. */
const RESUME_RETRY_MS = 200;
const OVERLOADED_RETRY_MS = 1_000;

interface Waiter {
  readonly index: number;
  readonly settle: (reached: boolean) => void;
}

export interface AppliedIndexWatchOptions {
  /** A shared connection for reads. */
  readonly reader: RedisConnection;
  /** A dedicated connection for the subscription. The caller closes it. */
  readonly subscriber: RedisConnection;
  readonly keys: RedisKeys;
}

/**
 * Tracks the last applied index that Redis published. Messages are lost while the subscription is down, so the
 * index is read again after each reconnect.
 */
export class AppliedIndexWatch {
  readonly #options: AppliedIndexWatchOptions;
  readonly #waiters = new Set<Waiter>();
  readonly #stopWatching: () => void;
  /** The lowest index that any waiter needs, so that most messages can skip the scan. */
  #lowestAwaited = Number.POSITIVE_INFINITY;
  #known = 0;
  #furthest = 0;
  /** The number of messages received. */
  #heard = 0;
  #closed = false;
  #retryTimer: NodeJS.Timeout | undefined;

  constructor(options: AppliedIndexWatchOptions) {
    this.#options = options;
    options.subscriber.client.on("message", this.#onMessage);
    this.#stopWatching = options.subscriber.onChange(({ connected }) => {
      if (connected) void this.#resume();
    });
    if (options.subscriber.state.connected) void this.#resume();
  }

  /** The last applied index that Redis published. It decreases if Redis loses writes. */
  get applied(): number {
    return this.#known;
  }

  /** The highest applied index ever published. A Redis that lost writes will reach it again. */
  get furthest(): number {
    return this.#furthest;
  }

  /**
   * Resolves with true once Redis has applied `index`, or false on timeout or abort.
   * @throws QueueError "overloaded" if there are too many waiters
   */
  async waitFor(index: number, timeoutMs: number, signal?: AbortSignal): Promise<boolean> {
    if (this.#known >= index) return true;
    if (this.#closed || signal?.aborted === true) return false;
    if (this.#waiters.size >= MAX_WAITERS) {
      const message = `${MAX_WAITERS} calls are already waiting for Redis`;
      throw new QueueError("overloaded", message, { retryAfterMs: OVERLOADED_RETRY_MS });
    }
    return new Promise<boolean>((resolve) => {
      const waiter: Waiter = {
        index,
        settle: (reached) => {
          clearTimeout(timer);
          signal?.removeEventListener("abort", giveUp);
          this.#waiters.delete(waiter);
          resolve(reached);
        },
      };
      const giveUp = (): void => waiter.settle(false);
      const timer = setTimeout(giveUp, timeoutMs);
      signal?.addEventListener("abort", giveUp, { once: true });
      this.#waiters.add(waiter);
      this.#lowestAwaited = Math.min(this.#lowestAwaited, index);
    });
  }

  /** Stops watching, and resolves all waiters with false. */
  close(): void {
    this.#closed = true;
    clearTimeout(this.#retryTimer);
    this.#stopWatching();
    this.#options.subscriber.client.off("message", this.#onMessage);
    for (const waiter of [...this.#waiters]) waiter.settle(false);
  }

  readonly #onMessage = (channel: string, message: string): void => {
    if (channel !== this.#options.keys.appliedChannel) return;
    this.#heard += 1;
    this.#learn(Number(message));
  };

  /** Subscribes before reading. In the other order, an index published in between would be missed. */
  async #resume(): Promise<void> {
    const { keys, reader, subscriber } = this.#options;
    const heardBefore = this.#heard;
    try {
      await subscriber.client.subscribe(keys.appliedChannel);
      const { index } = await readAppliedEntry(reader.client, keys);
      // A message received in the meantime is newer than this read, or is followed by one that is.
      if (this.#heard === heardBefore) this.#learn(index);
    } catch {
      if (!this.#closed) this.#resumeLater();
    }
  }

  /** Retries after the subscription or the read failed. */
  #resumeLater(): void {
    clearTimeout(this.#retryTimer);
    this.#retryTimer = setTimeout(() => {
      if (!this.#closed && this.#options.subscriber.state.connected) void this.#resume();
    }, RESUME_RETRY_MS);
  }

  #learn(index: number): void {
    this.#known = index;
    this.#furthest = Math.max(this.#furthest, index);
    if (index < this.#lowestAwaited) return;
    let lowest = Number.POSITIVE_INFINITY;
    for (const waiter of [...this.#waiters]) {
      if (waiter.index <= index) waiter.settle(true);
      else lowest = Math.min(lowest, waiter.index);
    }
    this.#lowestAwaited = lowest;
  }
}
