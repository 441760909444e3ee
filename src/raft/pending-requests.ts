// Tracks pending proposals and reads.
import type { Entry, LogIndex, NodeId, ProposalRejection, Term, ReadReady } from "./core/index.js";
import { ProposalLost, NoLeader } from "./errors.js";

export type Proposal =
  | {
      readonly kind: "accepted";
      readonly index: LogIndex;
      readonly term: Term;
      /** Rejects with ProposalLost if the outcome is unknown, or with NodeStopped if the node stops. */
      readonly committed: Promise<void>;
    }
  | {
      readonly kind: "refused";
      readonly reason: ProposalRejection | "stopped";
      readonly leader: NodeId | undefined;
    };

interface Pending {
  readonly term: Term;
  readonly resolve: () => void;
  readonly reject: (error: Error) => void;
}

/** The leader's uncommitted proposals, by index. The core limits them with maxUncommittedBytes. */
export class PendingProposals {
  readonly #byIndex = new Map<LogIndex, Pending>();

  /** Resolves when the entry of that index and term has been applied. */
  add(index: LogIndex, term: Term): Promise<void> {
    return new Promise((resolve, reject) => {
      this.#byIndex.set(index, { term, resolve, reject });
    });
  }

  applied(entries: readonly Entry[]): void {
    if (this.#byIndex.size === 0) return;
    for (const { index, term } of entries) {
      const pending = this.#byIndex.get(index);
      if (pending === undefined) continue;
      this.#byIndex.delete(index);
      if (pending.term === term) pending.resolve();
      else pending.reject(new ProposalLost(`another entry was committed at ${index}`));
    }
  }

  rejectAll(error: Error): void {
    const all = [...this.#byIndex.values()];
    this.#byIndex.clear();
    for (const { reject } of all) reject(error);
  }
}

// A linearizable read waits first for its read index (§6.4), then for that index to be applied.

interface Read {
  readonly resolve: (index: LogIndex) => void;
  readonly reject: (error: Error) => void;
  readonly giveUpAtMs: number;
}

export class PendingReads {
  readonly #asked = new Map<number, Read>();
  /** Reads waiting for their read index to be applied. */
  #indexed: { readonly index: LogIndex; readonly read: Read }[] = [];
  #nextId = 1;

  /**
   * @param ask passes the read's ID to the core
   * @param giveUpAtMs monotonic time at which the read is rejected with NoLeader
   */
  add(ask: (requestId: number) => void, giveUpAtMs: number): Promise<LogIndex> {
    const requestId = this.#nextId;
    this.#nextId += 1;
    return new Promise((resolve, reject) => {
      this.#asked.set(requestId, { resolve, reject, giveUpAtMs });
      ask(requestId);
    });
  }

  answered(reads: readonly ReadReady[], applied: LogIndex): void {
    for (const { requestId, readIndex } of reads) {
      const read = this.#asked.get(requestId);
      if (read === undefined) continue;
      this.#asked.delete(requestId);
      if (readIndex === undefined) read.reject(new NoLeader("no leader confirmed the read"));
      else if (readIndex <= applied) read.resolve(readIndex);
      else this.#indexed.push({ index: readIndex, read });
    }
  }

  applied(applied: LogIndex): void {
    if (this.#indexed.length === 0) return;
    const waiting = this.#indexed;
    this.#indexed = waiting.filter(({ index }) => index > applied);
    for (const { index, read } of waiting) if (index <= applied) read.resolve(index);
  }

  /** Rejects reads that have timed out. */
  expire(nowMs: number): void {
    const error = new NoLeader("no leader confirmed the read in time");
    for (const [requestId, read] of this.#asked) {
      if (read.giveUpAtMs > nowMs) break;
      this.#asked.delete(requestId);
      read.reject(error);
    }
    if (!this.#indexed.some(({ read }) => read.giveUpAtMs <= nowMs)) return;
    const waiting = this.#indexed;
    this.#indexed = waiting.filter(({ read }) => read.giveUpAtMs > nowMs);
    for (const { read } of waiting) if (read.giveUpAtMs <= nowMs) read.reject(error);
  }

  rejectAll(error: Error): void {
    for (const read of this.#asked.values()) read.reject(error);
    for (const { read } of this.#indexed) read.reject(error);
    this.#asked.clear();
    this.#indexed = [];
  }
}
