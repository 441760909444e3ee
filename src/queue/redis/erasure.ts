// Finds and removes what Redis still holds of deleted tasks: stored responses, events and its append-only file.
import { setTimeout as sleep } from "node:timers/promises";
import { QueueError } from "../../contract/errors.js";
import { isErrorReply } from "../../platform/redis/error-reply.js";
import { infoNumber } from "../../platform/redis/eviction.js";
import { callRedis } from "./errors.js";
import { RedisScript } from "./script.js";
import { Keyspace } from "./keyspace.js";

const REWRITE_POLL_MS = 100;

const erasedScript = new RedisScript("erased.lua");
const eraseEventsScript = new RedisScript("events-erase.lua");
const orphanedResponsesScript = new RedisScript("responses-orphaned.lua");

export class RedisErasure extends Keyspace {
  /** The log time up to which deletions are erased. If Redis has no record of it, stores `initialMs`. */
  async erasedThroughMs(initialMs: number): Promise<number> {
    const stored = await callRedis(() => this.redis.get(this.keys.erased));
    if (stored !== null) return Number(stored);
    await erasedScript.call(this, [initialMs]);
    return initialMs;
  }

  /** Yields, in pages, the IDs of the operations whose stored response contains a deleted task. */
  async *orphanedResponses(): AsyncGenerator<string[], void, void> {
    let cursor = "0";
    do {
      const reply = await orphanedResponsesScript.call<Buffer[]>(this, [cursor]);
      const [next = "0", ...ids] = reply.map(String);
      if (ids.length > 0) yield ids;
      cursor = next;
    } while (cursor !== "0");
  }

  /**
   * Erases the events and the write history up to an entry that Redis has applied.
   * @returns false if Redis has no append-only file, or does not permit rewriting it
   */
  async erase(index: number, atMs: number, signal: AbortSignal): Promise<boolean> {
    await eraseEventsScript.call(this, [index + 1]);
    const isRewritten = await this.#rewrite(signal);
    await erasedScript.call(this, [atMs]);
    return isRewritten;
  }

  async #rewrite(signal: AbortSignal): Promise<boolean> {
    // A rewrite that is already running copies the data as it was before.
    if (infoNumber(await this.#waitForRewrite(signal), "aof_enabled") === 0) return false;
    const isStarted = await callRedis(() => this.#startRewrite());
    if (!isStarted) return false;
    if ((await this.#waitForRewrite(signal)).includes("aof_last_bgrewrite_status:ok")) return true;
    const message = "Redis failed to rewrite its append-only file: check its log and disk space";
    throw new QueueError("redis_unavailable", message);
  }

  async #startRewrite(): Promise<boolean> {
    try {
      await this.redis.bgrewriteaof();
    } catch (error) {
      if (!isErrorReply(error)) throw error;
      if (/^NOPERM|unknown command/i.test(error.message)) return false;
      // A rewrite that has started since the check is as good as this one.
      if (!error.message.includes("already in progress")) throw error;
    }
    return true;
  }

  /** Resolves with the persistence section of INFO once no rewrite is running or scheduled. */
  async #waitForRewrite(signal: AbortSignal): Promise<string> {
    for (;;) {
      const info = await callRedis(() => this.redis.info("persistence"));
      if (!/^aof_rewrite_(in_progress|scheduled):1/m.test(info)) return info;
      await sleep(REWRITE_POLL_MS, undefined, { signal });
    }
  }
}
