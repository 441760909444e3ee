// Tracks the configurations in the log. The latest is in effect whether or not it is committed (§4.1). If its
// entry is truncated, the previous one takes effect again.
import { invariant } from "./errors.js";
import { decodeMembership } from "./membership.js";
import { logIndex } from "./types.js";
import type { RaftLog } from "./raft-log.js";
import type { Quorum } from "./quorum/joint.js";
import type { Entry, LogIndex, Membership, SnapshotMeta } from "./types.js";

export interface MembershipRecord {
  /** Index of the configuration's entry. For the oldest record, the snapshot's index or 0. */
  readonly index: LogIndex;
  readonly membership: Membership;
  readonly quorum: Quorum;
}

/** Size of each read when scanning the log at startup. */
const SCAN_BYTES = 4 * 1024 * 1024;

export class MembershipLog {
  /** Ascending by index; never empty. */
  #records: MembershipRecord[];

  constructor(base: Membership, index: LogIndex) {
    this.#records = [toRecord(index, base)];
  }

  /** Loads the configurations in the log, starting from the snapshot's or the bootstrap configuration. */
  static scan(log: RaftLog, bootstrap: Membership): MembershipLog {
    const snapshot = log.snapshot();
    const memberships = new MembershipLog(
      snapshot?.membership ?? bootstrap,
      snapshot?.index ?? logIndex(0),
    );
    let next = logIndex(Math.max(log.firstIndex(), memberships.current.index + 1));
    const end = logIndex(log.lastIndex + 1);
    while (next < end) {
      const entries = log.entries(next, end, SCAN_BYTES);
      const last = entries.at(-1);
      invariant(last !== undefined, `entry ${next} cannot be read at startup`);
      memberships.append(entries);
      next = logIndex(last.index + 1);
    }
    return memberships;
  }

  /** The configuration in effect. */
  get current(): MembershipRecord {
    const last = this.#records.at(-1);
    invariant(last !== undefined, "the membership log is empty");
    return last;
  }

  /** The configuration before `current`. It is needed while the entry of `current` can still be truncated. */
  get previous(): MembershipRecord | undefined {
    return this.#records.at(-2);
  }

  /** The configuration in effect at `index`. Undefined if `index` precedes the oldest record. */
  at(index: LogIndex): Membership | undefined {
    return this.#records.findLast((record) => record.index <= index)?.membership;
  }

  /** Records the configurations among appended entries. Returns whether there were any. */
  append(entries: readonly Entry[]): boolean {
    let found = false;
    for (const entry of entries) {
      if (entry.kind !== "membership") continue;
      invariant(entry.index > this.current.index, "configurations must be appended in log order");
      this.#records.push(toRecord(entry.index, decodeMembership(entry.data)));
      found = true;
    }
    return found;
  }

  /** Drops the configurations from `index` onward. Returns whether the current one changed. */
  truncateFrom(index: LogIndex): boolean {
    if (this.current.index < index) return false;
    this.#records = this.#records.filter((record) => record.index < index);
    return true;
  }

  /** Drops the configurations that were superseded at or before the compacted index. */
  compactTo(index: LogIndex): void {
    const base = this.#records.findLastIndex((record) => record.index <= index);
    if (base > 0) this.#records = this.#records.slice(base);
  }

  restore(meta: SnapshotMeta): void {
    this.#records = [toRecord(meta.index, meta.membership)];
  }
}

function toRecord(index: LogIndex, membership: Membership): MembershipRecord {
  const incoming = membership.voters.map(({ id }) => id);
  const outgoing = membership.outgoing.map(({ id }) => id);
  return { index, membership, quorum: { incoming, outgoing } };
}
