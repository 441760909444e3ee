// Sends the live output of all attempts, one call at a time. Its failures never fail a task.
import { setTimeout as sleep } from "node:timers/promises";
import { STREAM_LIMITS } from "../../contract/input/stream-limits.js";
import { GAP_CHUNK } from "../../contract/stream-chunk.js";
import type { AttemptChunks } from "../../gen/mesh/v1/stream_service.js";
import { Waiters } from "../attempts/executor/waiters.js";

/** Chunks that arrive within this time share a call. */
const CALL_INTERVAL_MS = 10;
/** Outlasts a Redis failover. */
const RETRY_FOR_MS = 60_000;
const MAX_UNSENT_BYTES = 8 * 1_048_576;

export interface ChunkOutboxOptions {
  /** Retries temporary failures until `signal` is aborted. */
  readonly send: (attempts: AttemptChunks[], signal: AbortSignal) => Promise<unknown>;
  /** `has` may have become false for some tasks. */
  readonly onSettled: () => void;
  /** Called for the first of consecutive calls whose chunks are lost. */
  readonly onFailed: (error: unknown) => void;
}

interface Unsent extends AttemptChunks {
  bytes: number;
}

export class ChunkOutbox {
  readonly #options: ChunkOutboxOptions;
  /** By task ID, in the order of their turns. An entry without chunks announces a gap. */
  readonly #unsent = new Map<string, Unsent>();
  readonly #inFlight = new Set<string>();
  readonly #onEmpty = new Waiters();
  #unsentBytes = 0;
  /** Set while it sends. */
  #call: AbortController | undefined;
  #isFailing = false;

  constructor(options: ChunkOutboxOptions) {
    this.#options = options;
  }

  /** Whether the mesh has yet to acknowledge chunks of the task. It would ignore them after the task's report. */
  has(taskId: string): boolean {
    return this.#unsent.has(taskId) || this.#inFlight.has(taskId);
  }

  add(taskId: string, fence: number, sequence: number, json: string): void {
    let unsent = this.#unsent.get(taskId);
    if (unsent?.fence !== fence) {
      this.#unsentBytes -= unsent?.bytes ?? 0;
      this.#unsent.set(taskId, (unsent = { taskId, fence, sequence, chunks: [], bytes: 0 }));
    }
    const bytes = Buffer.byteLength(json);
    unsent.chunks.push(json);
    unsent.bytes += bytes;
    this.#unsentBytes += bytes;
    while (this.#unsentBytes > MAX_UNSENT_BYTES) this.#dropFromLargest();
    if (this.#call === undefined) void this.#sendAll();
  }

  /** Waits up to `maxMs` for the chunks to be acknowledged, and then drops them. */
  async stop(maxMs: number): Promise<void> {
    if (this.#call !== undefined) await this.#onEmpty.wait(maxMs);
    this.#dropAll();
  }

  /** The task that fills the buffer loses its oldest chunks, and the others lose none. */
  #dropFromLargest(): void {
    const largest = this.#unsent.values().reduce((a, b) => (a.bytes >= b.bytes ? a : b));
    this.#shift(largest, Math.ceil(largest.chunks.length / 2), Infinity);
  }

  #dropAll(): void {
    this.#call?.abort();
    this.#unsent.clear();
    this.#inFlight.clear();
    this.#unsentBytes = 0;
    this.#options.onSettled();
  }

  async #sendAll(): Promise<void> {
    while (this.#unsent.size > 0) {
      this.#call = new AbortController();
      const interval = sleep(CALL_INTERVAL_MS);
      await this.#send(this.#call.signal);
      await interval;
    }
    this.#call = undefined;
    this.#onEmpty.wake();
  }

  async #send(signal: AbortSignal): Promise<void> {
    const timer = setTimeout(() => this.#dropAll(), RETRY_FOR_MS).unref();
    try {
      await this.#options.send(this.#take(), signal);
      this.#isFailing = false;
    } catch (error) {
      if (!this.#isFailing) this.#options.onFailed(error);
      this.#isFailing = true;
    }
    clearTimeout(timer);
    this.#inFlight.clear();
    this.#options.onSettled();
  }

  #take(): AttemptChunks[] {
    const attempts: AttemptChunks[] = [];
    let count = STREAM_LIMITS.chunksPerCall;
    const keptBytes = this.#unsentBytes - STREAM_LIMITS.bytesPerCall;
    for (const [taskId, unsent] of this.#unsent) {
      while (unsent.chunks[0] === GAP_CHUNK) this.#shift(unsent, 1, 0);
      const { fence, sequence } = unsent;
      const gapAt = unsent.chunks.indexOf(GAP_CHUNK);
      const chunks = this.#shift(
        unsent,
        gapAt < 0 ? count : Math.min(count, gapAt),
        this.#unsentBytes - keptBytes,
      );
      attempts.push({ taskId, fence, sequence, chunks });
      this.#inFlight.add(taskId);
      this.#unsent.delete(taskId);
      if (unsent.chunks.length > 0) this.#unsent.set(taskId, unsent);
      count -= Math.max(1, chunks.length);
      if (count === 0 || unsent.chunks.length > 0) break;
    }
    return attempts;
  }

  /** Removes the oldest chunks of an attempt, within both limits. */
  #shift(unsent: Unsent, maxCount: number, maxBytes: number): string[] {
    let [count, bytes] = [0, 0];
    for (const chunk of unsent.chunks) {
      const nextBytes = bytes + Buffer.byteLength(chunk);
      if (count === maxCount || nextBytes > maxBytes) break;
      [count, bytes] = [count + 1, nextBytes];
    }
    unsent.sequence += count;
    unsent.bytes -= bytes;
    this.#unsentBytes -= bytes;
    return unsent.chunks.splice(0, count);
  }
}
