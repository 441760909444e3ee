// What this node did of late that its log does not show: elections, its lease, its links. Bounded; what is
// told again and again, as by a node that is cut off, is kept now and then.
import type { NodeHappening } from "../../../gen/mesh/v1/node_watch.js";
import type { Clocks } from "../../../queue/log-time/clocks.js";

export type HappeningKind = NonNullable<NodeHappening["kind"]>;

/** More than the last ten minutes of a node that is cut off all the time. */
const MAX_KEPT = 500;
/** How often the same is told. */
const SAME_EVERY_MS = 5_000;
/** Happenings of which it is remembered when they were told last. */
const MAX_TOLD = 64;
/** The clock shows whole milliseconds: past this difference it was set. */
const CLOCK_SET_MS = 2;

export class Chronicle {
  /** Tells this process from those before and after it. */
  readonly process: number;
  readonly #clocks: Clocks;
  readonly #told = new Map<string, number>();
  #kept: NodeHappening[] = [];
  #sequence = 0;
  /** How far the wall clock is ahead of the monotonic one, which tells parts of a millisecond. */
  #wallAheadMs = performance.timeOrigin;

  constructor(clocks: Clocks) {
    this.#clocks = clocks;
    this.process = Math.max(1, Math.round(clocks.wallMs()));
  }

  /**
   * Notes that something happened now.
   * @param repeats the same text for what may come again and again; empty for what is told each time
   */
  note(term: number, kind: HappeningKind, repeats = ""): void {
    const atMs = this.nowMs();
    if (repeats !== "" && this.#isToldAlready(repeats)) return;
    this.#sequence += 1;
    this.#kept.push({ sequence: this.#sequence, atMs, term, kind });
    if (this.#kept.length > 2 * MAX_KEPT) this.#kept = this.#kept.slice(-MAX_KEPT);
  }

  /** What came after a sequence number, oldest first. */
  after(sequence: number): readonly NodeHappening[] {
    const missing = Math.min(this.#sequence - sequence, MAX_KEPT);
    return missing <= 0 ? [] : this.#kept.slice(-missing);
  }

  #isToldAlready(text: string): boolean {
    const nowMs = this.#clocks.monotonicMs();
    const toldAtMs = this.#told.get(text) ?? Number.NEGATIVE_INFINITY;
    if (nowMs - toldAtMs < SAME_EVERY_MS) return true;
    this.#told.delete(text);
    this.#told.set(text, nowMs);
    for (const oldest of this.#told.keys()) {
      if (this.#told.size <= MAX_TOLD) break;
      this.#told.delete(oldest);
    }
    return false;
  }

  /** Wall clock with parts of a millisecond: happenings of several nodes are to be put in order. */
  nowMs(): number {
    const aheadMs = this.#clocks.wallMs() - this.#clocks.monotonicMs();
    if (Math.abs(aheadMs - this.#wallAheadMs) > CLOCK_SET_MS) this.#wallAheadMs = aheadMs;
    return this.#clocks.monotonicMs() + this.#wallAheadMs;
  }
}
