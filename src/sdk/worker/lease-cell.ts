// Until when the worker's tasks are its own, where every thread of the process reads it at once: a thread that
// was blocked, or frozen with the process, has yet to read the messages that took them away.
import { machineMs } from "../../worker/protocol/shared-cell.js";

export class LeaseCell {
  readonly buffer: SharedArrayBuffer;
  readonly #untilMs: BigInt64Array;

  constructor(buffer = new SharedArrayBuffer(BigInt64Array.BYTES_PER_ELEMENT)) {
    this.buffer = buffer;
    this.#untilMs = new BigInt64Array(buffer);
  }

  get isHeld(): boolean {
    return machineMs() < Number(Atomics.load(this.#untilMs, 0));
  }

  /** @param leftMs how long the lease is still held; 0: no more */
  set(leftMs: number): void {
    Atomics.store(this.#untilMs, 0, BigInt(Math.floor(machineMs() + leftMs)));
  }
}
