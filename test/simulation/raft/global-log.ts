// The checkers' append-only view of the cluster's log: the content of each (index, term), which entries are
// committed, and the state hash after each.
import {
  decodeMembership,
  encodeMembership,
  type Entry,
  type Membership,
  type SnapshotMeta,
} from "../../../src/raft/core/index.js";
import { describeMembership } from "./membership-rules.js";
import type { IndexedMembership } from "./shadow-log.js";
import { Violation } from "./violation.js";

interface KnownEntry {
  readonly entry: Entry;
  readonly previousTerm: number;
  readonly membership: Membership | undefined;
}

/** A run's terms stay far below this, so index and term can be packed into one number. */
const MAX_TERMS = 1_000_000;

export class GlobalLog {
  readonly #known = new Map<number, KnownEntry>();
  /** Term of the committed entry at each index; index 0 is before the log. */
  readonly #committedTerms: number[] = [0];
  /** For each index, the term of the first leader seen to commit it. */
  readonly #committedIn: number[] = [0];
  /** Committed configurations, ascending by index. */
  readonly #memberships: IndexedMembership[];
  readonly #hashes = new Map<number, number>();

  constructor(bootstrap: Membership) {
    this.#memberships = [{ index: 0, membership: bootstrap }];
  }

  get commit(): number {
    return this.#committedTerms.length - 1;
  }

  committedTerm(index: number): number | undefined {
    return this.#committedTerms[index];
  }

  /**
   * Returns the highest index committed in a term before `term`. A leader of `term` must have that entry and,
   * by log matching, all earlier ones.
   */
  committedBefore(term: number): number {
    let index = this.commit;
    while (index > 0 && (this.#committedIn[index] ?? 0) >= term) index -= 1;
    return index;
  }

  /**
   * Checks log matching (§3.5): an index and a term identify one entry with one predecessor in every log. By
   * induction, the preceding logs are identical. Returns true if the entry is new.
   */
  observe(entry: Entry, previousTerm: number, context: string): boolean {
    const key = entry.index * MAX_TERMS + entry.term;
    const known = this.#known.get(key);
    if (known === undefined) {
      const membership = entry.kind === "membership" ? decodeMembership(entry.data) : undefined;
      this.#known.set(key, { entry, previousTerm, membership });
      return true;
    }
    if (known.previousTerm !== previousTerm) {
      throw new Violation(
        "log matching",
        `${context}: entry ${entry.index} of term ${entry.term} follows term ${previousTerm}, ` +
          `elsewhere term ${known.previousTerm}`,
      );
    }
    if (known.entry !== entry && !isSameEntry(known.entry, entry)) {
      throw new Violation(
        "log matching",
        `${context}: entry ${entry.index} of term ${entry.term} differs from the one elsewhere`,
      );
    }
    return false;
  }

  membershipOf(entry: Entry): Membership | undefined {
    return this.#known.get(entry.index * MAX_TERMS + entry.term)?.membership;
  }

  /** Commits the entry of the given term at the next index. */
  commitNext(term: number, commitTerm: number): void {
    const index = this.#committedTerms.push(term) - 1;
    this.#committedIn.push(commitTerm);
    const membership = this.#known.get(index * MAX_TERMS + term)?.membership;
    if (membership !== undefined) this.#memberships.push({ index, membership });
  }

  /** Checks state machine safety (§3.6.3): the entry applied at an index is the one committed there. */
  checkCommitted(entry: Entry, context: string): void {
    const committed = this.#committedTerms[entry.index];
    if (committed === undefined) {
      throw new Violation(
        "commit needs a quorum on disk",
        `${context} applies ${entry.index}, which no leader has reported as committed`,
      );
    }
    if (committed !== entry.term) {
      throw new Violation(
        "state machine safety",
        `${context} applies ${entry.index} of term ${entry.term}; committed was term ${committed}`,
      );
    }
    this.observe(entry, this.#committedTerms[entry.index - 1] ?? 0, context);
  }

  /** Checks that all servers have the same state after the same index. */
  checkHash(index: number, hash: number, context: string): void {
    const known = this.#hashes.get(index);
    if (known === undefined) this.#hashes.set(index, hash);
    else if (known !== hash) {
      throw new Violation("state machine safety", `${context}: state after ${index} differs`);
    }
  }

  /** Checks that a snapshot covers only committed entries and has the configuration at its index. */
  checkSnapshot(meta: SnapshotMeta, context: string): void {
    if (this.#committedTerms[meta.index] !== meta.term) {
      throw new Violation(
        "state machine safety",
        `${context}: snapshot of ${meta.index}, term ${meta.term}; ` +
          `committed is ${this.#committedTerms[meta.index] ?? "nothing"}`,
      );
    }
    const committedMembership = this.#memberships.findLast(({ index }) => index <= meta.index);
    if (
      committedMembership === undefined ||
      !isSameMembership(committedMembership.membership, meta.membership)
    ) {
      throw new Violation(
        "membership overlap",
        `${context}: snapshot ${meta.index} says ${describeMembership(meta.membership)}, ` +
          `committed is ${committedMembership === undefined ? "nothing" : describeMembership(committedMembership.membership)}`,
      );
    }
  }
}

const isSameEntry = (left: Entry, right: Entry): boolean =>
  left.kind === right.kind &&
  left.data.length === right.data.length &&
  left.data.every((byte, index) => byte === right.data[index]);

const isSameMembership = (left: Membership, right: Membership): boolean =>
  left === right || Buffer.compare(encodeMembership(left), encodeMembership(right)) === 0;
