// The checkers' copy of a node's log, including unsynced entries. It holds only terms and configurations,
// because the log matching check covers the content of entries.
import type { Entry, Membership, SnapshotMeta } from "../../../src/raft/core/index.js";

export interface IndexedMembership {
  /** Index of the entry or snapshot that holds it, or 0 for the bootstrap configuration. */
  readonly index: number;
  readonly membership: Membership;
}

export class ShadowLog {
  #first: number;
  #terms: number[] = [];
  #termBefore: number;
  #memberships: IndexedMembership[];

  constructor(base: { index: number; term: number; membership: Membership }) {
    this.#first = base.index + 1;
    this.#termBefore = base.term;
    this.#memberships = [{ index: base.index, membership: base.membership }];
  }

  get firstIndex(): number {
    return this.#first;
  }

  get lastIndex(): number {
    return this.#first + this.#terms.length - 1;
  }

  get lastTerm(): number {
    return this.#terms.at(-1) ?? this.#termBefore;
  }

  /** The active configuration, which is the latest in the log (§4.1). */
  get membership(): IndexedMembership {
    const last = this.#memberships.at(-1);
    if (last === undefined) throw new Error("a shadow log always has a configuration");
    return last;
  }

  /** Undefined outside the log. */
  term(index: number): number | undefined {
    if (index === this.#first - 1) return this.#termBefore;
    return this.#terms[index - this.#first];
  }

  membershipAt(index: number): IndexedMembership | undefined {
    return this.#memberships.findLast((indexed) => indexed.index <= index);
  }

  /** Truncates the log at the entry's index, then appends the entry. */
  append(entry: Entry, membership: Membership | undefined): void {
    this.#terms.length = entry.index - this.#first;
    this.#terms.push(entry.term);
    while (this.membership.index >= entry.index && this.#memberships.length > 1) {
      this.#memberships.pop();
    }
    if (membership !== undefined) this.#memberships.push({ index: entry.index, membership });
  }

  /** Replaces the whole log with a received snapshot. */
  replaceWith(meta: SnapshotMeta): void {
    this.#first = meta.index + 1;
    this.#terms = [];
    this.#termBefore = meta.term;
    this.#memberships = [{ index: meta.index, membership: meta.membership }];
  }
}
