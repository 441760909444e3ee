// Wakes the readers of a stream when it grows. The scripts publish the IDs of such tasks.
import type { RedisConnection } from "../../platform/redis/connection.js";

/** Without a subscription, which Redis 8 rejects while it is full, readers are woken at this interval. */
const RESUBSCRIBE_DELAY_MS = 200;

export class StreamWatch {
  readonly #subscriber: RedisConnection;
  readonly #channel: string;
  readonly #listeners = new Map<string, Set<() => void>>();
  #retryTimer: NodeJS.Timeout | undefined;

  /** @param subscriber a connection for subscriptions, which the caller closes */
  constructor(subscriber: RedisConnection, channel: string) {
    this.#subscriber = subscriber;
    this.#channel = channel;
    subscriber.client.on("message", (name: string, ids: string) => {
      if (name === channel && this.#listeners.size > 0) this.#notify(ids.split(" "));
    });
    subscriber.onChange(() => void this.#subscribe());
  }

  /** Calls `listener` whenever one of the streams may have grown. Returns a function that unsubscribes. */
  watch(ids: readonly string[], listener: () => void): () => void {
    for (const id of ids)
      this.#listeners.set(id, (this.#listeners.get(id) ?? new Set()).add(listener));
    return () => {
      for (const id of ids) {
        const listeners = this.#listeners.get(id);
        listeners?.delete(listener);
        if (listeners?.size === 0) this.#listeners.delete(id);
      }
    };
  }

  /** Messages are lost while the subscription is down, so every reader then reads again. */
  async #subscribe(): Promise<void> {
    clearTimeout(this.#retryTimer);
    if (!this.#subscriber.state.connected) return;
    await this.#subscriber.client.subscribe(this.#channel).catch(() => {
      this.#retryTimer = setTimeout(() => void this.#subscribe(), RESUBSCRIBE_DELAY_MS).unref();
    });
    this.#notify(this.#listeners.keys());
  }

  #notify(ids: Iterable<string>): void {
    for (const id of ids) for (const listener of this.#listeners.get(id) ?? []) listener();
  }
}
