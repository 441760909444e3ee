// Tracks visited states. States that differ only in server IDs count as one, and subsumed states are skipped
// (see visited.ts).
import type { Message } from "../../src/raft/core/index.js";
import type { Catalogue } from "./catalogue.js";
import type { History, Watched } from "./checkers.js";
import type { State } from "./space.js";
import { Visited } from "./visited.js";

export class SeenStates {
  readonly visited = new Visited();

  /** Without `isReduced`, no state subsumes another. */
  constructor(
    readonly size: number,
    readonly servers: Catalogue<Watched>,
    readonly histories: Catalogue<History>,
    readonly messages: Catalogue<Message>,
    readonly isReduced: boolean,
  ) {}

  /** Records a state under its number. Returns false if a visited state subsumes it. */
  add(state: State, number: number): boolean {
    const { low, high, renamings } = this.#lowestName(state);
    const { visited } = this;
    const left = state[this.size + 1] ?? 0;
    const messages = renamings.map((renaming) => this.#messagesOf(state, renaming));
    if (!this.isReduced) {
      if (messages.some((each) => visited.has(low, high, left, each))) return false;
      visited.put(low, high, left, messages[0] ?? [], number);
      return true;
    }
    if (messages.some((each) => visited.covers(low, high, left, each))) return false;
    visited.add(low, high, left, messages[0] ?? [], number);
    return true;
  }

  /**
   * Returns the lowest hash of the servers and history under any renaming, and the renamings that produce it.
   */
  #lowestName(state: State): { low: number; high: number; renamings: readonly number[] } {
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
    const { renamings, names } = this.messages;
    const list: number[] = [];
    for (let place = this.size + 2; place < state.length; place += 1) {
      list.push(names[(state[place] ?? -1) * renamings.length + renaming] ?? -1);
    }
    return sorted(list);
  }
}

/** Insertion sort: the lists are short, and nearly in order. */
function sorted(list: number[]): readonly number[] {
  for (let end = 1; end < list.length; end += 1) {
    const item = list[end] ?? 0;
    let place = end;
    for (; place > 0 && (list[place - 1] ?? 0) > item; place -= 1)
      list[place] = list[place - 1] ?? 0;
    list[place] = item;
  }
  return list;
}
