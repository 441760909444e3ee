// Limits the rate at which clients read large values. They share one Redis connection and one thread with every small
// call, and a burst of them would also fill Redis's output buffer and the node's memory.
import { LARGE_READ_FIELD, QueueError } from "../../contract/errors.js";
import { WeightedSemaphore } from "../../platform/collections/weighted-semaphore.js";

const MAX_UNPACED_BYTES = 262_144;
/** The total size of the reads that have their turn. A larger read has it alone. */
const WINDOW_BYTES = 16_777_216;
const BYTES_PER_MS = 100_000;
/** Well below the timeout of a client's attempt, so that no value is read for a caller that has left. */
const MAX_WAIT_MS = 500;
/** One read of many tasks must not keep the others waiting until they time out. */
const MAX_REST_MS = 2_000;

export class ReadPacer {
  readonly #window = new WeightedSemaphore(WINDOW_BYTES);

  /**
   * Runs a read of this size in its turn. The turn continues for as long as the read took, up to a limit, because the
   * response has yet to be sent. A busy machine therefore serves fewer bytes, instead of falling behind.
   * @throws QueueError "overloaded"
   */
  async run<T>(bytes: number, read: () => Promise<T>): Promise<T> {
    if (bytes <= MAX_UNPACED_BYTES) return read();
    const weight = Math.min(bytes, WINDOW_BYTES);
    if (!(await this.#window.acquire(weight, MAX_WAIT_MS))) {
      const message = `a node serves at most ${BYTES_PER_MS / 1_000} MB of large values per second: read fewer at a time`;
      throw new QueueError("overloaded", message, {
        field: LARGE_READ_FIELD,
        retryAfterMs: MAX_WAIT_MS,
      });
    }
    const startMs = performance.now();
    try {
      return await read();
    } finally {
      const readMs = performance.now() - startMs;
      const restMs = Math.max(readMs, Math.max(bytes, WINDOW_BYTES) / BYTES_PER_MS - readMs);
      setTimeout(() => this.#window.release(weight), Math.min(restMs, MAX_REST_MS)).unref();
    }
  }
}
