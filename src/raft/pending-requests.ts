// Tracks pending proposals, reads and waits for a leader.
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

interface PendingProposal {
  readonly term: Term;
  readonly resolve: () => void;
  readonly reject: (error: Error) => void;
}

/** The leader's uncommitted proposals, by index. The core limits them with maxUncommittedBytes. */
export class PendingProposals {
  readonly #byIndex = new Map<LogIndex, PendingProposal>();

  /** Resolves when the entry of that index and term has been applied. */
  add(index: LogIndex, term: Term): Promise<void> {
    return new Promise((resolve, reject) => {
      this.#byIndex.set(index, { term, resolve, reject });
    });
  }

  handleApplied(entries: readonly Entry[]): void {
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
    const proposals = [...this.#byIndex.values()];
    this.#byIndex.clear();
    for (const { reject } of proposals) reject(error);
  }
}

// A linearizable read waits first for its read index (§6.4), then for that index to be applied.

interface PendingRead {
  readonly resolve: (index: LogIndex) => void;
  readonly reject: (error: Error) => void;
  readonly deadlineMs: number;
}

export class PendingReads {
  readonly #awaitingIndex = new Map<number, PendingRead>();
  /** Reads waiting for their read index to be applied. */
  #awaitingApply: { readonly index: LogIndex; readonly read: PendingRead }[] = [];
  #nextId = 1;

  /**
   * @param requestReadIndex passes the read's ID to the core
   * @param deadlineMs monotonic time at which the read is rejected with NoLeader
   */
  add(requestReadIndex: (requestId: number) => void, deadlineMs: number): Promise<LogIndex> {
    const requestId = this.#nextId;
    this.#nextId += 1;
    return new Promise((resolve, reject) => {
      this.#awaitingIndex.set(requestId, { resolve, reject, deadlineMs });
      requestReadIndex(requestId);
    });
  }

  handleReadIndexes(reads: readonly ReadReady[], appliedIndex: LogIndex): void {
    for (const { requestId, readIndex } of reads) {
      const read = this.#awaitingIndex.get(requestId);
      if (read === undefined) continue;
      this.#awaitingIndex.delete(requestId);
      if (readIndex === undefined) read.reject(new NoLeader("no leader confirmed the read"));
      else if (readIndex <= appliedIndex) read.resolve(readIndex);
      else this.#awaitingApply.push({ index: readIndex, read });
    }
  }

  handleApplied(appliedIndex: LogIndex): void {
    if (this.#awaitingApply.length === 0) return;
    const waiting = this.#awaitingApply;
    this.#awaitingApply = waiting.filter(({ index }) => index > appliedIndex);
    for (const { index, read } of waiting) if (index <= appliedIndex) read.resolve(index);
  }

  /** Rejects reads that have timed out. */
  expire(nowMs: number): void {
    // This runs on every tick, and an error captures a stack trace.
    let error: NoLeader | undefined;
    const timedOut = (): NoLeader =>
      (error ??= new NoLeader("no leader confirmed the read in time"));
    for (const [requestId, read] of this.#awaitingIndex) {
      if (read.deadlineMs > nowMs) break;
      this.#awaitingIndex.delete(requestId);
      read.reject(timedOut());
    }
    if (!this.#awaitingApply.some(({ read }) => read.deadlineMs <= nowMs)) return;
    const waiting = this.#awaitingApply;
    this.#awaitingApply = waiting.filter(({ read }) => read.deadlineMs > nowMs);
    for (const { read } of waiting) if (read.deadlineMs <= nowMs) read.reject(timedOut());
  }

  rejectAll(error: Error): void {
    for (const read of this.#awaitingIndex.values()) read.reject(error);
    for (const { read } of this.#awaitingApply) read.reject(error);
    this.#awaitingIndex.clear();
    this.#awaitingApply = [];
  }
}

/** A transfer waits for a leader other than `from`, and fails with `error` at the monotonic time `deadlineMs`. */
interface Transfer {
  readonly from: NodeId;
  readonly deadlineMs: number;
  readonly error: Error;
}

interface LeaderWaiter {
  readonly resolve: (leader: NodeId) => void;
  readonly reject: (error: Error) => void;
  readonly transfer: Transfer | undefined;
}

export class LeaderWaiters {
  readonly #waiters = new Set<LeaderWaiter>();

  add(transfer?: Transfer): Promise<NodeId> {
    return new Promise((resolve, reject) => this.#waiters.add({ resolve, reject, transfer }));
  }

  handleLeader(leader: NodeId): void {
    for (const waiter of this.#waiters) {
      if (waiter.transfer?.from === leader) continue;
      this.#waiters.delete(waiter);
      waiter.resolve(leader);
    }
  }

  expire(nowMs: number): void {
    for (const waiter of this.#waiters) {
      if (waiter.transfer === undefined || waiter.transfer.deadlineMs > nowMs) continue;
      this.#waiters.delete(waiter);
      waiter.reject(waiter.transfer.error);
    }
  }

  rejectAll(error: Error): void {
    for (const { reject } of this.#waiters) reject(error);
    this.#waiters.clear();
  }
}
