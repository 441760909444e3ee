// The memory pool shared by request bodies. Each body is charged only for the bytes received, so a slow one
// cannot block others with its declared length.
import { Transform, type TransformCallback } from "node:stream";
import { HttpProblem, unavailableProblem } from "./problem.js";

/** The memory held by one body. */
interface BodyCharge {
  bytes: number;
  isReleased: boolean;
}

interface Waiter {
  readonly bytes: number;
  readonly callback: (granted: boolean) => void;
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
  #completeBytes = 0;
  /** Bodies that are still arriving, oldest first. */
  readonly #arriving = new Set<BodyCharge>();
  readonly #waiters = new Map<BodyCharge, Waiter>();

  constructor(sizeBytes: number) {
    this.#sizeBytes = sizeBytes;
  }

  /** Opens a charge for a new body. */
  open(): BodyCharge {
    const charge = { bytes: 0, isReleased: false };
    this.#arriving.add(charge);
    return charge;
  }

  /**
   * Requests more memory. At most one call per charge may be pending.
   * @param callback called immediately or later; false if the wait exceeds `waitMs`
   */
  acquire(
    charge: BodyCharge,
    bytes: number,
    waitMs: number,
    callback: (granted: boolean) => void,
  ): void {
    // Discard data that arrives after the response.
    if (charge.isReleased) {
      callback(false);
      return;
    }
    if (this.#canAdmit(charge, bytes)) {
      this.#heldBytes += bytes;
      charge.bytes += bytes;
      callback(true);
      return;
    }
    const timer = setTimeout(() => {
      this.#waiters.delete(charge);
      callback(false);
    }, waitMs);
    const settle = (granted: boolean): void => {
      clearTimeout(timer);
      callback(granted);
    };
    this.#waiters.set(charge, { bytes, callback: settle });
  }

  /** Marks the body as fully received. */
  recordComplete(charge: BodyCharge): void {
    if (!this.#arriving.delete(charge)) return;
    this.#completeBytes += charge.bytes;
    this.#admitWaiters();
  }

  /** Releases the memory. Idempotent. */
  release(charge: BodyCharge): void {
    if (charge.isReleased) return;
    charge.isReleased = true;
    if (!this.#arriving.delete(charge)) this.#completeBytes -= charge.bytes;
    this.#heldBytes -= charge.bytes;
    const waiter = this.#waiters.get(charge);
    this.#waiters.delete(charge);
    waiter?.callback(false);
    this.#admitWaiters();
  }

  #canAdmit(charge: BodyCharge, bytes: number): boolean {
    if (this.#heldBytes + bytes <= this.#sizeBytes) return true;
    const [oldest] = this.#arriving;
    return charge === oldest && this.#completeBytes === 0;
  }

  #admitWaiters(): void {
    for (const [charge, { bytes, callback }] of this.#waiters) {
      if (!this.#canAdmit(charge, bytes)) continue;
      this.#waiters.delete(charge);
      this.#heldBytes += bytes;
      charge.bytes += bytes;
      callback(true);
    }
  }
}

// An incoming body is read only as fast as memory allows, and is aborted if it holds memory and arrives too
// slowly.

export interface BodyTiming {
  /** How long a body waits for memory before it is rejected. */
  readonly waitMs: number;
  /** The minimum rate applies once a body holds more than this. */
  readonly graceBytes: number;
  /** The minimum bytes per `checkIntervalMs`. */
  readonly minBytesPerCheck: number;
  readonly checkIntervalMs: number;
}

export class MeteredBody extends Transform {
  readonly #pool: BodyPool;
  readonly #charge: BodyCharge;
  readonly #timing: BodyTiming;
  readonly #timer: NodeJS.Timeout;
  #arrivedBytes = 0;
  #isWaiting = false;
  /**
   * Whether the body was waiting for memory at the last check. If so, the client did not cause the low rate.
   */
  #hasWaited = false;

  constructor(pool: BodyPool, charge: BodyCharge, timing: BodyTiming) {
    super();
    this.#pool = pool;
    this.#charge = charge;
    this.#timing = timing;
    this.#timer = setInterval(() => this.#checkRate(), timing.checkIntervalMs);
  }

  override _transform(chunk: Buffer, _encoding: BufferEncoding, done: TransformCallback): void {
    this.#arrivedBytes += chunk.byteLength;
    this.#isWaiting = true;
    this.#pool.acquire(this.#charge, chunk.byteLength, this.#timing.waitMs, (granted) => {
      this.#isWaiting = false;
      if (granted) done(null, chunk);
      else done(bodyMemoryExhausted());
    });
  }

  override _flush(done: TransformCallback): void {
    this.#pool.recordComplete(this.#charge);
    done();
  }

  override _destroy(error: Error | null, done: (error: Error | null) => void): void {
    clearInterval(this.#timer);
    done(error);
  }

  #checkRate(): void {
    const { graceBytes, minBytesPerCheck, checkIntervalMs } = this.#timing;
    const isSlow = this.#charge.bytes > graceBytes && this.#arrivedBytes < minBytesPerCheck;
    const isExempt = this.#isWaiting || this.#hasWaited || this.writableEnded;
    this.#hasWaited = this.#isWaiting;
    this.#arrivedBytes = 0;
    if (!isSlow || isExempt) return;
    const detail = `the body is arriving too slowly: after ${graceBytes} bytes, the minimum is ${minBytesPerCheck} bytes every ${checkIntervalMs} ms`;
    this.destroy(new HttpProblem(408, "malformed_request", detail));
  }
}

/** The error for a body that did not get memory in time. */
export function bodyMemoryExhausted(): HttpProblem {
  const detail = "the gateway's memory limit for request bodies has been reached";
  return unavailableProblem("overloaded", detail);
}
