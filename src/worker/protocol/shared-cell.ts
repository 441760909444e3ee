// State that a supervising thread can read and change while the handlers' thread is blocked: which attempt
// is executing, and which ones may still start. A host in another process has no such cell.
import type { AttemptNumber } from "./messages.js";

/** Captured because handlers may replace globals. */
const { add, compareExchange, exchange, load, store } = Atomics;
const toBigInt = BigInt;
const WORD_BYTES = 8;

/** Invariant: attempts start in the order of their numbers, and none is both claimed and recalled. */
export class SharedCell {
  readonly buffer: SharedArrayBuffer;
  readonly #current: Int32Array;
  readonly #recallsSent: Int32Array;
  readonly #decidedThrough: BigInt64Array;
  readonly #prefetched: BigInt64Array;
  readonly #leaseUntilMs: BigInt64Array;

  constructor(buffer = new SharedArrayBuffer(4 * WORD_BYTES)) {
    this.buffer = buffer;
    this.#current = new Int32Array(buffer, 0, 1);
    this.#recallsSent = new Int32Array(buffer, Int32Array.BYTES_PER_ELEMENT, 1);
    this.#decidedThrough = new BigInt64Array(buffer, WORD_BYTES, 1);
    this.#prefetched = new BigInt64Array(buffer, 2 * WORD_BYTES, 1);
    this.#leaseUntilMs = new BigInt64Array(buffer, 3 * WORD_BYTES, 1);
  }

  /**
   * When an external worker's lease expires, on the machine's clock. A thread that was blocked or frozen may not
   * yet have read the messages that revoked its tasks.
   */
  get leaseUntilMs(): number {
    return Number(load(this.#leaseUntilMs, 0));
  }

  set leaseUntilMs(untilMs: number) {
    store(this.#leaseUntilMs, 0, toBigInt(Math.floor(untilMs)));
  }

  /** The attempt whose code is running, or ran last in this event loop turn. 0 means none. */
  get current(): AttemptNumber {
    return load(this.#current, 0);
  }

  set current(number: AttemptNumber) {
    this.#current[0] = number;
  }

  /** The number of `recall` messages sent. The host starts nothing until it has read them all. */
  get recallsSent(): number {
    return load(this.#recallsSent, 0);
  }

  countRecall(): void {
    add(this.#recallsSent, 0, 1);
  }

  /** No attempt with a higher number has started. */
  get startedThrough(): AttemptNumber {
    return Number(load(this.#decidedThrough, 0));
  }

  /** Takes the right to start an attempt. False if it was recalled. */
  claim(number: AttemptNumber, isPrefetched = false): boolean {
    return (
      (!isPrefetched || advance(this.#prefetched, number)) && advance(this.#decidedThrough, number)
    );
  }

  /** Prefetched attempts up to this one have started or were recalled. */
  get prefetchedThrough(): AttemptNumber {
    return Number(load(this.#prefetched, 0));
  }

  /** Like `recall`, for prefetched attempts only. */
  recallPrefetched(last: AttemptNumber): AttemptNumber {
    return Number(exchange(this.#prefetched, 0, toBigInt(last)));
  }

  /**
   * Prevents every unclaimed attempt from starting.
   * @param last the newest attempt that was assigned
   * @returns the number above which attempts were recalled
   */
  recall(last: AttemptNumber): AttemptNumber {
    return Number(exchange(this.#decidedThrough, 0, toBigInt(last)));
  }
}

/** Raises the counter to `number`. False if it had already reached it. */
function advance(counter: BigInt64Array, number: AttemptNumber): boolean {
  const wanted = toBigInt(number);
  for (;;) {
    const seen = load(counter, 0);
    if (seen >= wanted) return false;
    if (compareExchange(counter, 0, seen, wanted) === seen) return true;
  }
}
