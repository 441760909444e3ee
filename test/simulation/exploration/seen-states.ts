// Tracks visited states. States that differ only in server IDs count as one, and subsumed states are skipped
// (see visited.ts).
import type { Message } from "../../../src/raft/core/index.js";
import type { Catalogue } from "./catalogue.js";
import type { History, ObservedServer } from "./checkers.js";
import type { State } from "./space.js";
import { Visited } from "./visited.js";

export class SeenStates {
  readonly visited = new Visited();

  /** Without `isReduced`, no state subsumes another. */
  constructor(
    readonly size: number,
    readonly servers: Catalogue<ObservedServer>,
    readonly histories: Catalogue<History>,
    readonly messages: Catalogue<Message>,
    readonly isReduced: boolean,
  ) {}

  /** Records a state under its number. Returns false if a visited state subsumes it. */
  add(state: State, number: number): boolean {
    const { low, high, renamings } = this.#canonicalHash(state);
    const { visited } = this;
    const budget = state[this.size + 1] ?? 0;
    const messages = renamings.map((renaming) => this.#messagesOf(state, renaming));
    if (!this.isReduced) {
      if (messages.some((messageSet) => visited.has(low, high, budget, messageSet))) return false;
      visited.put(low, high, budget, messages[0] ?? [], number);
      return true;
    }
    if (messages.some((messageSet) => visited.covers(low, high, budget, messageSet))) return false;
    visited.add(low, high, budget, messages[0] ?? [], number);
    return true;
  }

  /**
   * Returns the lowest hash of the servers and history under any renaming, and the renamings that produce it.
   */
  #canonicalHash(state: State): { low: number; high: number; renamings: readonly number[] } {
    const { servers, histories } = this;
    const count = servers.renamings.length;
    let bestLow = 0;
    let bestHigh = 0;
    let renamings: number[] = [];
    for (let renaming = 0; renaming < count; renaming += 1) {
      const history = (state[this.size] ?? -1) * count + renaming;
      let low = histories.low[history] ?? 0;
      let high = histories.high[history] ?? 0;
      for (let at = 0; at < this.size; at += 1) {
        const server = (state[at] ?? -1) * count + renaming;
        low = (low + (servers.low[server] ?? 0)) | 0;
        high = (high + (servers.high[server] ?? 0)) | 0;
      }
      if (renaming > 0 && low === bestLow && high === bestHigh) renamings.push(renaming);
      else if (renaming === 0 || high < bestHigh || (high === bestHigh && low < bestLow)) {
        bestLow = low;
        bestHigh = high;
        renamings = [renaming];
      }
    }
    return { low: bestLow, high: bestHigh, renamings };
  }

  #messagesOf(state: State, renaming: number): readonly number[] {
    const { renamings, variantIds: names } = this.messages;
    const list: number[] = [];
    for (let position = this.size + 2; position < state.length; position += 1) {
      list.push(names[(state[position] ?? -1) * renamings.length + renaming] ?? -1);
    }
    return insertionSort(list);
  }
}

/** Insertion sort: the lists are short, and nearly in order. */
function insertionSort(list: number[]): readonly number[] {
  for (let end = 1; end < list.length; end += 1) {
    const item = list[end] ?? 0;
    let position = end;
    for (; position > 0 && (list[position - 1] ?? 0) > item; position -= 1)
      list[position] = list[position - 1] ?? 0;
    list[position] = item;
  }
  return list;
}
