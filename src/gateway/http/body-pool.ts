// The memory pool shared by request bodies. Each body is charged only for the bytes received, so a slow one
// cannot block others with its declared length.
import { Transform, type TransformCallback } from "node:stream";
import { HttpProblem } from "./problem.js";

/** The memory held by one body. */
class BodyCharge {
  readonly #pool: BodyPool;
  #bytes = 0;
  #isReleased = false;

  constructor(pool: BodyPool) {
    this.#pool = pool;
  }

  get bytes(): number {
    return this.#bytes;
  }

  /**
   * Requests more memory. At most one call may be pending.
   * @param answer called immediately or later; false if the wait exceeds `waitMs`
   */
  add(bytes: number, waitMs: number, answer: (granted: boolean) => void): void {
    // Discard data that arrives after the response.
    if (this.#isReleased) {
      answer(false);
      return;
    }
    this.#pool.draw(this, bytes, waitMs, (granted) => {
      if (granted) this.#bytes += bytes;
      answer(granted);
    });
  }

  /** Marks the body as fully received. */
  whole(): void {
    this.#pool.noteWhole(this);
  }

  /** Releases the memory. Idempotent. */
  release(): void {
    if (this.#isReleased) return;
    this.#isReleased = true;
    this.#pool.release(this);
  }
}

interface Waiting {
  readonly bytes: number;
  readonly answer: (granted: boolean) => void;
}

/**
 * Invariant: no body waits for another that is itself waiting. If every body that holds memory is incomplete,
 * the oldest may exceed the pool's size, so that it finishes and releases its share.
 */
export class BodyPool {
  readonly #sizeBytes: number;
  #heldBytes = 0;
  /**
   * Bytes of complete bodies whose requests are being handled. They are released regardless of other bodies.
   */
  #wholeBytes = 0;
  /** Bodies that are still arriving, oldest first. */
  readonly #coming = new Set<BodyCharge>();
  readonly #waiting = new Map<BodyCharge, Waiting>();

  constructor(sizeBytes: number) {
    this.#sizeBytes = sizeBytes;
  }

  /** Opens a charge for a new body. */
  open(): BodyCharge {
    const charge = new BodyCharge(this);
    this.#coming.add(charge);
    return charge;
  }

  draw(
    charge: BodyCharge,
    bytes: number,
    waitMs: number,
    answer: (granted: boolean) => void,
  ): void {
    if (this.#admits(charge, bytes)) {
      this.#heldBytes += bytes;
      answer(true);
      return;
    }
    const timer = setTimeout(() => {
      this.#waiting.delete(charge);
      answer(false);
    }, waitMs);
    const settle = (granted: boolean): void => {
      clearTimeout(timer);
      answer(granted);
    };
    this.#waiting.set(charge, { bytes, answer: settle });
  }

  noteWhole(charge: BodyCharge): void {
    if (!this.#coming.delete(charge)) return;
    this.#wholeBytes += charge.bytes;
    this.#admit();
  }

  release(charge: BodyCharge): void {
    if (!this.#coming.delete(charge)) this.#wholeBytes -= charge.bytes;
    this.#heldBytes -= charge.bytes;
    const waiting = this.#waiting.get(charge);
    this.#waiting.delete(charge);
    waiting?.answer(false);
    this.#admit();
  }

  #admits(charge: BodyCharge, bytes: number): boolean {
    if (this.#heldBytes + bytes <= this.#sizeBytes) return true;
    const [eldest] = this.#coming;
    return charge === eldest && this.#wholeBytes === 0;
  }

  #admit(): void {
    for (const [charge, { bytes, answer }] of this.#waiting) {
      if (!this.#admits(charge, bytes)) continue;
      this.#waiting.delete(charge);
      this.#heldBytes += bytes;
      answer(true);
    }
  }
}

// An incoming body is read only as fast as memory allows, and is aborted if it holds memory and arrives too
// slowly.

export interface BodyPace {
  /** How long a body waits for memory before it is rejected. */
  readonly waitMs: number;
  /** The minimum rate applies once a body holds more than this. */
  readonly patientBytes: number;
  /** The minimum bytes per `lookMs`. */
  readonly leastBytes: number;
  readonly lookMs: number;
}

export class MeteredBody extends Transform {
  readonly #charge: BodyCharge;
  readonly #pace: BodyPace;
  readonly #timer: NodeJS.Timeout;
  #arrivedBytes = 0;
  #isWaiting = false;
  /**
   * Whether the body was waiting for memory at the last check. If so, the client did not cause the low rate.
   */
  #hasWaited = false;

  constructor(charge: BodyCharge, pace: BodyPace) {
    super();
    this.#charge = charge;
    this.#pace = pace;
    this.#timer = setInterval(() => this.#look(), pace.lookMs);
  }

  override _transform(chunk: Buffer, _encoding: BufferEncoding, done: TransformCallback): void {
    this.#arrivedBytes += chunk.byteLength;
    this.#isWaiting = true;
    this.#charge.add(chunk.byteLength, this.#pace.waitMs, (granted) => {
      this.#isWaiting = false;
      if (granted) done(null, chunk);
      else done(tooMany());
    });
  }

  override _flush(done: TransformCallback): void {
    this.#charge.whole();
    done();
  }

  override _destroy(error: Error | null, done: (error: Error | null) => void): void {
    clearInterval(this.#timer);
    done(error);
  }

  #look(): void {
    const { patientBytes, leastBytes, lookMs } = this.#pace;
    const isSlow = this.#charge.bytes > patientBytes && this.#arrivedBytes < leastBytes;
    const isExcused = this.#isWaiting || this.#hasWaited || this.writableEnded;
    this.#hasWaited = this.#isWaiting;
    this.#arrivedBytes = 0;
    if (!isSlow || isExcused) return;
    const detail = `the body is arriving too slowly: after ${patientBytes} bytes, the minimum is ${leastBytes} bytes every ${lookMs} ms`;
    this.destroy(new HttpProblem(408, "malformed_request", detail));
  }
}

/** The error for a body that did not get memory in time. */
export function tooMany(): HttpProblem {
  const detail = "the gateway's memory limit for request bodies has been reached";
  return new HttpProblem(503, "overloaded", detail, { retryAfterMs: 1_000 });
}
