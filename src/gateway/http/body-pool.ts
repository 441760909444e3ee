// The memory that the bodies of requests share: each holds what has arrived of it, so that a slow one
// holds little and keeps nobody waiting for what it has only announced.
import { Transform, type TransformCallback } from "node:stream";
import { HttpProblem } from "./problem.js";

/** What one body holds. */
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
   * Asks for more; at most one such call is under way at a time.
   * @param answer called at once or later, with false where that would take longer than `waitMs`
   */
  add(bytes: number, waitMs: number, answer: (granted: boolean) => void): void {
    // What still comes of a body that was answered is let go.
    if (this.#isReleased) {
      answer(false);
      return;
    }
    this.#pool.draw(this, bytes, waitMs, (granted) => {
      if (granted) this.#bytes += bytes;
      answer(granted);
    });
  }

  /** All of it has arrived. */
  whole(): void {
    this.#pool.noteWhole(this);
  }

  /** Gives back what it holds; a second call does nothing. */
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
 * Invariant: no body waits for another one that waits itself. Where every body that holds something is
 * still to come, the one that came first may go past the size: it ends, and gives way.
 */
export class BodyPool {
  readonly #sizeBytes: number;
  #heldBytes = 0;
  /** Of bodies that have arrived and are being answered: they will give it back whatever others do. */
  #wholeBytes = 0;
  /** Bodies that are still arriving, in the order in which they began. */
  readonly #coming = new Set<BodyCharge>();
  readonly #waiting = new Map<BodyCharge, Waiting>();

  constructor(sizeBytes: number) {
    this.#sizeBytes = sizeBytes;
  }

  /** For a body that begins to arrive. */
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

// A body on its way in: read no faster than there is room for it, and ended where it comes too slowly
// for what it holds.

export interface BodyPace {
  /** How long a body waits for room before it is refused, in milliseconds. */
  readonly waitMs: number;
  /** A body that holds more than this must come on. */
  readonly patientBytes: number;
  /** So much of it, within each `lookMs`. */
  readonly leastBytes: number;
  readonly lookMs: number;
}

export class MeteredBody extends Transform {
  readonly #charge: BodyCharge;
  readonly #pace: BodyPace;
  readonly #timer: NodeJS.Timeout;
  #arrivedBytes = 0;
  #isWaiting = false;
  /** It waited for room at the last look: what came since then says nothing of its client. */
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

/** Of a body for which there was no room in time. */
export function tooMany(): HttpProblem {
  const detail = "the gateway's memory limit for request bodies has been reached";
  return new HttpProblem(503, "overloaded", detail, { retryAfterMs: 1_000 });
}
