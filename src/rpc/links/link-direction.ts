// One direction of a link between two peers: its active rule and that rule's effect on bytes and messages. All
// connections between the two share it, whichever side opened them.
import type { LinkRule } from "./link-rule.js";

/** Initial TCP retransmission timeout (1 s in RFC 6298, 200 ms in Linux). It doubles each time. */
const RETRANSMIT_MS = 200;
const MAX_RETRANSMITS = 6;

export class LinkDirection {
  readonly #random: () => number;
  readonly #listeners = new Set<() => void>();
  #rule: LinkRule | undefined;
  /** Time until which the bandwidth is in use. */
  #busyUntilMs = 0;

  constructor(
    readonly from: string,
    readonly to: string,
    random: () => number,
  ) {
    this.#random = random;
  }

  get rule(): LinkRule | undefined {
    return this.#rule;
  }

  /** Whether traffic passes unimpaired. */
  get isUnimpaired(): boolean {
    return this.#rule === undefined;
  }

  get isCut(): boolean {
    return this.#rule !== undefined && (this.#rule.cut || this.#rule.lossRate >= 1);
  }

  /** Sets or clears the rule and notifies the listeners. */
  setRule(rule: LinkRule | undefined): void {
    this.#rule = rule;
    this.#busyUntilMs = 0;
    for (const listener of [...this.#listeners]) listener();
  }

  /** Calls `listener` after each rule change. Returns a function that unsubscribes. */
  onChange(listener: () => void): () => void {
    this.#listeners.add(listener);
    return () => this.#listeners.delete(listener);
  }

  /**
   * Returns the arrival time of `bytes` sent at `nowMs`, ignoring any cut.
   * @param retransmits whether loss adds retransmission delay
   */
  arrivalMs(bytes: number, nowMs: number, retransmits: boolean): number {
    const rule = this.#rule;
    if (rule === undefined) return nowMs;
    let atMs = nowMs;
    if (rule.bytesPerSecond > 0) {
      const transmitMs = (bytes * 1_000) / rule.bytesPerSecond;
      this.#busyUntilMs = Math.max(nowMs, this.#busyUntilMs) + transmitMs;
      atMs = this.#busyUntilMs;
    }
    atMs += rule.delayMs;
    if (rule.jitterMs > 0) atMs += rule.jitterMs * this.#random();
    if (!retransmits) return atMs;
    for (
      let retransmitCount = 0;
      retransmitCount < MAX_RETRANSMITS && this.#shouldDrop(rule);
      retransmitCount += 1
    ) {
      atMs += RETRANSMIT_MS * 2 ** retransmitCount;
    }
    return atMs;
  }

  /** Applies loss and duplication to messages. Returns the same array if the rule has neither. */
  applyLossAndDuplication<T>(messages: readonly T[]): readonly T[] {
    const rule = this.#rule;
    if (rule === undefined || (rule.lossRate === 0 && rule.duplicateRate === 0)) return messages;
    return messages.flatMap((message) => {
      if (this.#shouldDrop(rule)) return [];
      return this.#random() < rule.duplicateRate ? [message, message] : [message];
    });
  }

  #shouldDrop(rule: LinkRule): boolean {
    return rule.lossRate > 0 && this.#random() < rule.lossRate;
  }
}
