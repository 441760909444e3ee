// One direction of one connection. Holds data for as long as the link's rule requires, then delivers it in
// order. Nothing is delivered while the link is cut.
import type { LinkDirection } from "./link-direction.js";

interface Packet {
  readonly bytes: number;
  readonly dueMs: number;
  readonly deliver: () => void;
}

export class LinkGate {
  readonly #retransmits: boolean;
  #waiting: Packet[] = [];
  #heldBytes = 0;
  #timer: NodeJS.Timeout | undefined;
  #unsubscribe: (() => void) | undefined;
  #releasing = false;

  /** @param retransmits see LinkDirection.arrivalMs */
  constructor(
    readonly link: LinkDirection,
    retransmits: boolean,
  ) {
    this.#retransmits = retransmits;
  }

  /** Bytes that have been sent and have not arrived. */
  get heldBytes(): number {
    return this.#heldBytes;
  }

  /** Whether data sent now is delivered before `send` returns. */
  get isOpen(): boolean {
    return this.#waiting.length === 0 && this.link.isUnimpaired;
  }

  /** Calls `deliver` when the bytes arrive, synchronously if the gate is open. */
  send(bytes: number, deliver: () => void): void {
    if (this.isOpen) {
      deliver();
      return;
    }
    const nowMs = performance.now();
    const previousDueMs = this.#waiting.at(-1)?.dueMs ?? 0;
    const arrivalMs = this.link.arrivalMs(bytes, nowMs, this.#retransmits);
    this.#waiting.push({ bytes, dueMs: Math.max(previousDueMs, arrivalMs), deliver });
    this.#heldBytes += bytes;
    this.#unsubscribe ??= this.link.onChange(() => this.#release());
    this.#release();
  }

  /** Discards all held data. */
  clear(): void {
    this.#waiting = [];
    this.#heldBytes = 0;
    this.#disarm();
  }

  #release(): void {
    // A delivery may send more data or change the rule. The loop below handles both.
    if (this.#releasing) return;
    this.#releasing = true;
    for (let head = this.#waiting[0]; head !== undefined; head = this.#waiting[0]) {
      if (!this.#isDeliverable(head)) break;
      this.#waiting.shift();
      this.#heldBytes -= head.bytes;
      head.deliver();
    }
    this.#releasing = false;
    this.#armTimer();
  }

  /** A healed link releases everything immediately. */
  #isDeliverable({ dueMs }: Packet): boolean {
    return this.link.isUnimpaired || (!this.link.isCut && dueMs <= performance.now());
  }

  #armTimer(): void {
    const [head] = this.#waiting;
    if (head === undefined) {
      this.#disarm();
      return;
    }
    clearTimeout(this.#timer);
    if (this.link.isCut) return;
    const waitMs = Math.max(0, Math.ceil(head.dueMs - performance.now()));
    this.#timer = setTimeout(() => this.#release(), waitMs).unref();
  }

  #disarm(): void {
    clearTimeout(this.#timer);
    this.#unsubscribe?.();
    this.#unsubscribe = undefined;
  }
}
