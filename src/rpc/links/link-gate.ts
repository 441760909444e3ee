// One direction of one connection. Holds data for as long as the link's rule requires, then delivers it in
// order. Nothing is delivered while the link is cut.
import type { LinkDirection } from "./link-direction.js";

interface Parcel {
  readonly bytes: number;
  readonly dueMs: number;
  readonly deliver: () => void;
}

export class LinkGate {
  readonly #retransmits: boolean;
  #waiting: Parcel[] = [];
  #heldBytes = 0;
  #timer: NodeJS.Timeout | undefined;
  #stopWatching: (() => void) | undefined;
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
    return this.#waiting.length === 0 && this.link.isFree;
  }

  /** Calls `deliver` when the bytes arrive, synchronously if the gate is open. */
  send(bytes: number, deliver: () => void): void {
    if (this.isOpen) {
      deliver();
      return;
    }
    const nowMs = performance.now();
    const afterMs = this.#waiting.at(-1)?.dueMs ?? 0;
    const arrivalMs = this.link.arrivalMs(bytes, nowMs, this.#retransmits);
    this.#waiting.push({ bytes, dueMs: Math.max(afterMs, arrivalMs), deliver });
    this.#heldBytes += bytes;
    this.#stopWatching ??= this.link.onChange(() => this.#release());
    this.#release();
  }

  /** Discards all held data. */
  clear(): void {
    this.#waiting = [];
    this.#heldBytes = 0;
    this.#rest();
  }

  #release(): void {
    // A delivery may send more data or change the rule. The loop below handles both.
    if (this.#releasing) return;
    this.#releasing = true;
    for (let head = this.#waiting[0]; head !== undefined; head = this.#waiting[0]) {
      if (!this.#mayLeave(head)) break;
      this.#waiting.shift();
      this.#heldBytes -= head.bytes;
      head.deliver();
    }
    this.#releasing = false;
    this.#arm();
  }

  /** A healed link releases everything immediately. */
  #mayLeave({ dueMs }: Parcel): boolean {
    return this.link.isFree || (!this.link.isCut && dueMs <= performance.now());
  }

  #arm(): void {
    const [head] = this.#waiting;
    if (head === undefined) {
      this.#rest();
      return;
    }
    clearTimeout(this.#timer);
    if (this.link.isCut) return;
    const waitMs = Math.max(0, Math.ceil(head.dueMs - performance.now()));
    this.#timer = setTimeout(() => this.#release(), waitMs).unref();
  }

  #rest(): void {
    clearTimeout(this.#timer);
    this.#stopWatching?.();
    this.#stopWatching = undefined;
  }
}
