// Waits until Redis has applied the log up to an index. The apply script publishes that index over pub/sub.
import type { RedisConnection } from "../../../platform/redis/connection.js";
import { readAppliedEntry } from "./applier.js";
import { QueueError } from "../../../contract/errors.js";
import type { RedisKeys } from "../keys.js";
import { IndexWaiters } from "./index-waiters.js";

/** Maximum concurrent waiters. */
const MAX_WAITERS = 10_000;
/** Delay before retrying a failed subscription. */
const RESUBSCRIBE_DELAY_MS = 200;
const OVERLOADED_RETRY_MS = 1_000;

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
  readonly #waiters = new IndexWaiters();
  readonly #stopWatching: () => void;
  #highestIndex = 0;
  /** The number of messages received. */
  #messageCount = 0;
  #closed = false;
  #retryTimer: NodeJS.Timeout | undefined;

  constructor(options: AppliedIndexWatchOptions) {
    this.#options = options;
    options.subscriber.client.on("message", this.#onMessage);
    this.#stopWatching = options.subscriber.onChange(({ connected }) => {
      if (connected) void this.#resubscribe();
    });
    if (options.subscriber.state.connected) void this.#resubscribe();
  }

  /** The last applied index that Redis published. It decreases if Redis loses writes. */
  get appliedIndex(): number {
    return this.#waiters.appliedIndex;
  }

  /** The highest applied index ever published. A Redis that lost writes will reach it again. */
  get highestIndex(): number {
    return this.#highestIndex;
  }

  /**
   * Resolves with true once Redis has applied `index`, or false on timeout or abort.
   * @throws QueueError "overloaded" if there are too many waiters
   */
  async waitFor(index: number, timeoutMs: number, signal?: AbortSignal): Promise<boolean> {
    if (this.appliedIndex < index && this.#waiters.size >= MAX_WAITERS) {
      const message = `${MAX_WAITERS} calls are already waiting for Redis`;
      throw new QueueError("overloaded", message, { retryAfterMs: OVERLOADED_RETRY_MS });
    }
    return await this.#waiters.waitFor(index, timeoutMs, signal);
  }

  /** Stops watching, and resolves all waiters with false. */
  close(): void {
    this.#closed = true;
    clearTimeout(this.#retryTimer);
    this.#stopWatching();
    this.#options.subscriber.client.off("message", this.#onMessage);
    this.#waiters.close();
  }

  readonly #onMessage = (channel: string, message: string): void => {
    if (channel !== this.#options.keys.appliedChannel) return;
    this.#messageCount += 1;
    this.#recordIndex(Number(message));
  };

  /**
   * Subscribes before reading. In the other order, an index published in between would be missed. Redis 8 rejects
   * subscriptions while it is full, and the retries then poll the index.
   */
  async #resubscribe(): Promise<void> {
    const { keys, reader, subscriber } = this.#options;
    const messageCountBefore = this.#messageCount;
    try {
      await subscriber.client
        .subscribe(keys.appliedChannel)
        .catch(() => this.#scheduleResubscribe());
      const { index } = await readAppliedEntry(reader.client, keys);
      // A message received in the meantime is newer than this read, or is followed by one that is.
      if (this.#messageCount === messageCountBefore) this.#recordIndex(index);
    } catch {
      this.#scheduleResubscribe();
    }
  }

  /** Retries after the subscription or the read failed. */
  #scheduleResubscribe(): void {
    clearTimeout(this.#retryTimer);
    if (this.#closed) return;
    this.#retryTimer = setTimeout(() => {
      if (this.#options.subscriber.state.connected) void this.#resubscribe();
    }, RESUBSCRIBE_DELAY_MS);
  }

  #recordIndex(index: number): void {
    this.#highestIndex = Math.max(this.#highestIndex, index);
    this.#waiters.update(index);
  }
}
