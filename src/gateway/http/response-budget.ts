// Limits the memory held by responses that clients have not read yet. A large response is written in chunks, so
// that a stalled client can be detected.
import { Readable } from "node:stream";
import type { ServerResponse } from "node:http";
import type { FastifyInstance } from "fastify";

/** A smaller response fits in the socket buffer, or holds no more memory than the connection itself. */
const LARGE_RESPONSE_BYTES = 65_536;
const PIECE_BYTES = 65_536;

export interface ResponseBudget {
  /** Total for all large responses in flight. Beyond it, the oldest is aborted. */
  readonly maxBytes: number;
  /** A response younger than this is not aborted to make room for others. */
  readonly waitLimitMs: number;
  /** A response is aborted if its client reads nothing for this long. */
  readonly stallMs: number;
}

interface Answer {
  readonly bytes: number;
  readonly sinceMs: number;
  readonly cutOff: () => void;
}

/** Closes the connections of clients that do not read their responses. */
export function limitResponses(app: FastifyInstance, budget: ResponseBudget): void {
  const answers = new Set<Answer>();
  let heldBytes = 0;
  const makeRoom = (): void => {
    const oldEnoughMs = performance.now() - budget.waitLimitMs;
    for (const { sinceMs, cutOff } of answers) {
      if (heldBytes <= budget.maxBytes || sinceMs > oldEnoughMs) return;
      cutOff();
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
    const answer = {
      bytes: bytes.byteLength,
      sinceMs: performance.now(),
      cutOff: () => {
        gone();
        response.destroy();
      },
    };
    const gone = (): void => {
      if (answers.delete(answer)) heldBytes -= answer.bytes;
    };
    answers.add(answer);
    heldBytes += answer.bytes;
    response.once("close", gone);
    makeRoom();
    reply.header("content-length", bytes.byteLength);
    done(null, new TakenInPieces(bytes, response, budget.stallMs));
  });
}

/** Streams a response in chunks, each after the previous one is consumed. */
class TakenInPieces extends Readable {
  readonly #bytes: Buffer;
  readonly #timer: NodeJS.Timeout;
  #at = 0;

  constructor(bytes: Buffer, response: ServerResponse, stallMs: number) {
    super({ highWaterMark: PIECE_BYTES });
    this.#bytes = bytes;
    this.#timer = setTimeout(() => response.destroy(), stallMs);
    response.once("close", () => clearTimeout(this.#timer));
  }

  override _read(): void {
    this.#timer.refresh();
    const piece = this.#bytes.subarray(this.#at, this.#at + PIECE_BYTES);
    this.#at += piece.byteLength;
    this.push(piece.byteLength === 0 ? null : piece);
  }
}
