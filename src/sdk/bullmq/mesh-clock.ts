// Converts local time to log time, so that delays are correct even if the clocks differ.
import { monotonicMs } from "../../worker/attempts/real-time.js";

/** A smaller change is ignored, because a changing correction would reorder jobs that are due together. */
const TOLERANCE_MS = 500;

export class MeshClock {
  /** Log time minus monotonic time, and the margin of error of that offset. */
  #sample: { readonly originMs: number; readonly errorMs: number } | undefined;
  #correctionMs = 0;

  get isKnown(): boolean {
    return this.#sample !== undefined;
  }

  /** @param sentAtMs when the request was sent, on the monotonic clock */
  observe(meshNowMs: number, sentAtMs: number): void {
    const errorMs = (monotonicMs() - sentAtMs) / 2;
    this.#sample = { originMs: meshNowMs - (sentAtMs + errorMs), errorMs };
  }

  meshTimeOf(localMs: number): number {
    if (this.#sample !== undefined) {
      const { originMs, errorMs } = this.#sample;
      const aheadMs = Math.round(originMs + monotonicMs() - Date.now());
      if (Math.abs(aheadMs - this.#correctionMs) > TOLERANCE_MS + errorMs)
        this.#correctionMs = aheadMs;
    }
    return Math.ceil(localMs) + this.#correctionMs;
  }
}
