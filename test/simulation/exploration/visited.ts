// The set of visited states. A state subsumes (covers) another that differs only in having a subset of its
// messages or a smaller event budget, because anything reachable from the second is also reachable from the
// first.

/** The parts of a state that are compared for subsumption. The rest must have the same 64-bit hash. */
interface Row {
  readonly budget: number;
  /** Ascending. */
  readonly messages: readonly number[];
  /** One bit per message, with collisions. It rules out most comparisons quickly. */
  readonly signature: number;
  readonly state: number;
}

/** One guard bit per kind of event (see steps.ts). */
const GUARDS = 0x88888888 | 0;

export class Visited {
  #low = new Int32Array(1 << 16);
  #high = new Int32Array(1 << 16);
  #rows: (Row[] | undefined)[] = [];
  /** The number of distinct states, ignoring messages and the remaining budget. */
  keyCount = 0;
  /** The numbers of states that a later state subsumes. */
  readonly covered = new Set<number>();

  covers(low: number, high: number, budget: number, messages: readonly number[]): boolean {
    const rows = this.#rows[this.#slotOf(low, high)];
    const signature = signatureOf(messages);
    return rows?.some((row) => isCovered(budget, signature, messages, row)) === true;
  }

  /** Whether exactly this state was visited. */
  has(low: number, high: number, budget: number, messages: readonly number[]): boolean {
    const rows = this.#rows[this.#slotOf(low, high)];
    const signature = signatureOf(messages);
    const isSame = (row: Row): boolean =>
      row.budget === budget &&
      row.messages.length === messages.length &&
      isCovered(budget, signature, messages, row);
    return rows?.some(isSame) === true;
  }

  /** Records a state and removes the states that it subsumes. */
  add(low: number, high: number, budget: number, messages: readonly number[], state: number): void {
    const covering = { budget, messages, signature: signatureOf(messages), state };
    const slot = this.#slotOf(low, high);
    this.#rows[slot] = this.#rows[slot]?.filter((old) => {
      const isRetained = !isCovered(old.budget, old.signature, old.messages, covering);
      if (!isRetained) this.covered.add(old.state);
      return isRetained;
    });
    this.put(low, high, budget, messages, state);
  }

  /** Records a state without removing any others. */
  put(low: number, high: number, budget: number, messages: readonly number[], state: number): void {
    if (this.keyCount * 2 >= this.#low.length) this.#grow();
    const slot = this.#slotOf(low, high);
    const row = { budget, messages, signature: signatureOf(messages), state };
    const rows = this.#rows[slot];
    if (rows !== undefined) {
      rows.push(row);
      return;
    }
    this.#low[slot] = low;
    this.#high[slot] = high;
    this.#rows[slot] = [row];
    this.keyCount += 1;
  }

  #slotOf(low: number, high: number): number {
    const mask = this.#low.length - 1;
    let slot = (low ^ (high >>> 7)) & mask;
    while (this.#rows[slot] !== undefined) {
      if (this.#low[slot] === low && this.#high[slot] === high) return slot;
      slot = (slot + 1) & mask;
    }
    return slot;
  }

  #grow(): void {
    const [lows, highs, rows] = [this.#low, this.#high, this.#rows];
    this.#low = new Int32Array(lows.length * 2);
    this.#high = new Int32Array(lows.length * 2);
    this.#rows = Array.from({ length: lows.length * 2 }, () => undefined);
    for (const [slot, row] of rows.entries()) {
      if (row === undefined) continue;
      const to = this.#slotOf(lows[slot] ?? 0, highs[slot] ?? 0);
      this.#low[to] = lows[slot] ?? 0;
      this.#high[to] = highs[slot] ?? 0;
      this.#rows[to] = row;
    }
  }
}

function signatureOf(messages: readonly number[]): number {
  let signature = 0;
  for (const message of messages) signature |= 1 << (message & 31);
  return signature;
}

function isCovered(
  budget: number,
  signature: number,
  messages: readonly number[],
  covering: Row,
): boolean {
  if ((signature & ~covering.signature) !== 0 || messages.length > covering.messages.length)
    return false;
  if ((((covering.budget | GUARDS) - budget) & GUARDS) !== GUARDS) return false;
  let position = 0;
  for (const message of messages) {
    while ((covering.messages[position] ?? Infinity) < message) position += 1;
    if (covering.messages[position] !== message) return false;
    position += 1;
  }
  return true;
}
