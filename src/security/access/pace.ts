// So many at once, and then one each while: the generic cell rate algorithm, whose whole state of a caller is the time at
// which his next one is due. Both are in milliseconds of one clock.

export class Pace {
  readonly #apartMs: number;
  readonly #burstMs: number;

  /**
   * @param apartMs between two that come steadily; 0: as many as they like
   * @param burstMs of steady ones, which may come at once
   */
  constructor(apartMs: number, burstMs: number) {
    this.#apartMs = apartMs;
    this.#burstMs = burstMs;
  }

  /** In how many milliseconds the next one may come; 0 for now. */
  waitMs(dueMs: number | undefined, nowMs: number): number {
    return Math.max(0, Math.ceil(this.after(dueMs, nowMs) - nowMs - this.#burstMs));
  }

  /** When the next one is due after one that comes now. */
  after(dueMs: number | undefined, nowMs: number): number {
    return Math.max(dueMs ?? 0, nowMs) + this.#apartMs;
  }
}
