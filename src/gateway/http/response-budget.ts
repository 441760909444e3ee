// Limits the memory held by responses that clients have not read yet. A large response is written in chunks, so
// that a stalled client can be detected.
import { Readable } from "node:stream";
import type { ServerResponse } from "node:http";
import type { FastifyInstance } from "fastify";

/** A smaller response fits in the socket buffer, or holds no more memory than the connection itself. */
const LARGE_RESPONSE_BYTES = 65_536;
const CHUNK_BYTES = 65_536;

export interface ResponseBudget {
  /** Total for all large responses in flight. Beyond it, the oldest is aborted. */
  readonly maxBytes: number;
  /** A response younger than this is not aborted to make room for others. */
  readonly waitLimitMs: number;
  /** A response is aborted if its client reads nothing for this long. */
  readonly stallMs: number;
}

interface PendingResponse {
  readonly bytes: number;
  readonly sinceMs: number;
  readonly abort: () => void;
}

/** Closes the connections of clients that do not read their responses. */
export function limitResponses(app: FastifyInstance, budget: ResponseBudget): void {
  const pendingResponses = new Set<PendingResponse>();
  let heldBytes = 0;
  const evictOldest = (): void => {
    const evictableBeforeMs = performance.now() - budget.waitLimitMs;
    for (const { sinceMs, abort } of pendingResponses) {
      if (heldBytes <= budget.maxBytes || sinceMs > evictableBeforeMs) return;
      abort();
    }
  };
  app.addHook("onSend", (_request, reply, payload, done) => {
    const length = typeof payload === "string" || Buffer.isBuffer(payload) ? payload.length : 0;
    if (length <= LARGE_RESPONSE_BYTES) {
      done(null, payload);
      return;
    }
    const bytes = Buffer.from(payload as string | Buffer);
    const response = reply.raw;
    const pending = {
      bytes: bytes.byteLength,
      sinceMs: performance.now(),
      abort: () => {
        release();
        response.destroy();
      },
    };
    const release = (): void => {
      if (pendingResponses.delete(pending)) heldBytes -= pending.bytes;
    };
    pendingResponses.add(pending);
    heldBytes += pending.bytes;
    response.once("close", release);
    evictOldest();
    reply.header("content-length", bytes.byteLength);
    done(null, new ChunkedResponse(bytes, response, budget.stallMs));
  });
}

/** Streams a response in chunks, each after the previous one is consumed. */
class ChunkedResponse extends Readable {
  readonly #bytes: Buffer;
  readonly #timer: NodeJS.Timeout;
  #offset = 0;

  constructor(bytes: Buffer, response: ServerResponse, stallMs: number) {
    super({ highWaterMark: CHUNK_BYTES });
    this.#bytes = bytes;
    this.#timer = setTimeout(() => response.destroy(), stallMs);
    response.once("close", () => clearTimeout(this.#timer));
  }

  override _read(): void {
    this.#timer.refresh();
    const chunk = this.#bytes.subarray(this.#offset, this.#offset + CHUNK_BYTES);
    this.#offset += chunk.byteLength;
    this.push(chunk.byteLength === 0 ? null : chunk);
  }
}
