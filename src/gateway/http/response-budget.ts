// Limits the memory held by responses that clients have not read yet. A large response is written in chunks, so
// that a stalled client can be detected.
import { Readable } from "node:stream";
import type { ServerResponse } from "node:http";
import type { FastifyInstance, FastifyRequest } from "fastify";
import { unavailableProblem } from "./problem.js";
import { clientOf } from "./request-auth.js";

/** A smaller response fits in the socket buffer, or holds no more memory than the connection itself. */
const LARGE_RESPONSE_BYTES = 65_536;
const CHUNK_BYTES = 65_536;

export interface ResponseBudget {
  /** Total for all large responses in flight. Only responses that are not yet overdue may exceed it. */
  readonly maxBytes: number;
  /** A response is overdue after this long. */
  readonly waitLimitMs: number;
  /** A response is aborted if its client reads nothing for this long. */
  readonly stallMs: number;
}

interface PendingResponse {
  readonly client: string;
  readonly bytes: number;
  readonly sinceMs: number;
  readonly abort: () => void;
}

/**
 * Beyond the budget, only the client with the most overdue bytes is affected. Its own read is rejected. Any other
 * response is sent, because a write has already taken effect, and that client's oldest are aborted to make room.
 */
export function limitResponses(app: FastifyInstance, budget: ResponseBudget): void {
  const pendingResponses = new Set<PendingResponse>();
  let heldBytes = 0;
  const makeRoom = (request: FastifyRequest, bytes: number): boolean => {
    while (heldBytes + bytes > budget.maxBytes) {
      const oldest = oldestOfSlowestClient(
        pendingResponses,
        performance.now() - budget.waitLimitMs,
      );
      if (oldest === undefined) break;
      if (request.method === "GET" && oldest.client === clientOf(request)) return false;
      oldest.abort();
    }
    return true;
  };
  app.addHook("onSend", (request, reply, payload, done) => {
    const length = typeof payload === "string" || Buffer.isBuffer(payload) ? payload.length : 0;
    const response = reply.raw;
    if (length <= LARGE_RESPONSE_BYTES || response.destroyed) {
      done(null, payload);
      return;
    }
    if (!makeRoom(request, length)) {
      const detail = "this client's unread responses fill limits.bodiesBytes: read fewer at a time";
      done(unavailableProblem("overloaded", detail));
      return;
    }
    const bytes = Buffer.from(payload as string | Buffer);
    const pending = {
      client: clientOf(request),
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
    reply.header("content-length", bytes.byteLength);
    done(null, new ChunkedResponse(bytes, response, budget.stallMs));
  });
}

/** @param responses oldest first */
function oldestOfSlowestClient(
  responses: Iterable<PendingResponse>,
  overdueBeforeMs: number,
): PendingResponse | undefined {
  const clients = new Map<string, { readonly oldest: PendingResponse; bytes: number }>();
  for (const response of responses) {
    if (response.sinceMs > overdueBeforeMs) break;
    const overdue = clients.get(response.client) ?? { oldest: response, bytes: 0 };
    overdue.bytes += response.bytes;
    clients.set(response.client, overdue);
  }
  return [...clients.values()].toSorted((a, b) => b.bytes - a.bytes)[0]?.oldest;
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
