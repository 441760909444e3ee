// Limits the memory held by request bodies. A large body is charged as it arrives. A small body, no larger than
// the header limit, is charged once complete and to a separate share. Slow uploads therefore never block small
// submissions.
import type { FastifyInstance, FastifyReply, FastifyRequest } from "fastify";
import { WeightedSemaphore } from "../../platform/collections/weighted-semaphore.js";
import { BodyPool, type BodyTiming, MeteredBody, bodyMemoryExhausted } from "./body-pool.js";

/** A body with a larger Content-Length is charged as it arrives. */
const SMALL_BODY_BYTES = 16_384;
/** Fraction of the budget reserved for small bodies. */
const SMALL_SHARE = 1 / 8;

export interface BodyBudget extends BodyTiming {
  /** Total for all bodies. A single larger body, or the oldest of those that fill the budget, may exceed it. */
  readonly maxBytes: number;
}

/**
 * Applies the budget to every request with a body. A request gets 503 if it waits too long for memory, and 408
 * if it holds memory and arrives too slowly. The memory is released when the response is sent.
 */
export function limitBodies(app: FastifyInstance, { maxBytes, ...timing }: BodyBudget): void {
  const smallBodies = new WeightedSemaphore(Math.max(SMALL_BODY_BYTES, maxBytes * SMALL_SHARE));
  const pool = new BodyPool(maxBytes * (1 - SMALL_SHARE));
  const releases = new WeakMap<FastifyRequest, () => void>();
  const holdUntilResponse = (
    request: FastifyRequest,
    reply: FastifyReply,
    release: () => void,
  ): void => {
    const releaseOnce = (): void => {
      if (releases.delete(request)) release();
    };
    releases.set(request, releaseOnce);
    if (reply.raw.destroyed) releaseOnce();
    else reply.raw.once("close", releaseOnce);
  };
  app.addHook("preParsing", (request, reply, payload, done) => {
    if (declaredBytes(request) <= SMALL_BODY_BYTES) {
      done(null, payload);
      return;
    }
    const charge = pool.open();
    holdUntilResponse(request, reply, () => pool.release(charge));
    const body = new MeteredBody(pool, charge, timing);
    handleInterruptions(request, body, reply);
    done(null, payload.pipe(body));
  });
  app.addHook("preValidation", (request, reply, done) => {
    const bytes = declaredBytes(request);
    if (bytes === 0 || bytes > SMALL_BODY_BYTES) {
      done();
      return;
    }
    const holdSmallShare = (): void =>
      holdUntilResponse(request, reply, () => smallBodies.release(bytes));
    if (smallBodies.tryAcquire(bytes)) {
      holdSmallShare();
      done();
      return;
    }
    void smallBodies.acquire(bytes, timing.waitMs).then((granted) => {
      if (granted) holdSmallShare();
      done(granted ? undefined : bodyMemoryExhausted());
    });
  });
  app.addHook("onSend", (request, _reply, payload, done) => {
    releases.get(request)?.();
    done(null, payload);
  });
}

/** A body of unknown length counts as large. */
function declaredBytes({ headers }: FastifyRequest): number {
  if (headers["transfer-encoding"] !== undefined) return Infinity;
  return Number(headers["content-length"] ?? 0);
}

/** Destroys the metered body if the request closes before it is complete. */
function handleInterruptions(
  { raw }: FastifyRequest,
  body: MeteredBody,
  reply: FastifyReply,
): void {
  const onRequestClose = (): void => {
    if (!raw.complete) body.destroy(new Error("the client disconnected"));
  };
  raw.once("close", onRequestClose);
  body.once("close", () => raw.off("close", onRequestClose));
  body.once("error", () => {
    // Discard the rest of the body. The connection cannot be reused.
    raw.unpipe(body);
    raw.resume();
    if (!reply.sent) reply.header("connection", "close");
  });
}
