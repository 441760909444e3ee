// The leader's view of one follower: how far its log matches, what is in flight and how to send it more.
import { invariant } from "./errors.js";
import { InflightWindow } from "./inflight.js";
import { logIndex } from "./types.js";
import type { LogIndex, SnapshotMeta } from "./types.js";

/**
 * - "probe": the match point is unknown. The leader sends one append and waits for the response.
 * - "replicate": the logs match. Appends are pipelined, so `next` runs ahead of `match`.
 * - "snapshot": the follower needs compacted entries. The leader sends only snapshot chunks.
 */
export type ProgressState = "probe" | "replicate" | "snapshot";

/** A snapshot being sent, one chunk at a time. */
export interface SnapshotTransfer {
  readonly meta: SnapshotMeta;
  /** Bytes that the follower is known to have; 0 <= offset <= meta.sizeBytes. */
  offset: number;
  /** End offset of the chunk in flight. Undefined if the next chunk can be sent. */
  inflightEnd: number | undefined;
  /** Ticks since that chunk was sent. */
  inflightTicks: number;
}

export class Progress {
  /** Highest index known to be on the follower's disk and to match the leader's log. 0 <= match < next. */
  match: LogIndex = logIndex(0);
  /** Next entry to send. match < next <= leader's last index + 1. */
  next: LogIndex;
  state: ProgressState = "probe";
  /** Whether the follower responded in the current check-quorum period. */
  recentActive = false;
  /** Whether no heartbeat response has arrived since the last heartbeat was sent. */
  awaitsHeartbeatResponse = true;
  /** Whether the follower was added in the current check-quorum period, and so has had no time to respond. */
  isNewlyAdded = false;
  /** Whether a probe is in flight. No other is sent until an append or heartbeat response arrives. */
  probeSent = false;
  readonly inflight: InflightWindow;
  /** Defined if and only if the state is "snapshot". */
  snapshot: SnapshotTransfer | undefined;
  /** The commit index that the follower will know once everything sent in this state arrives. */
  sentCommit: LogIndex = logIndex(0);
  /** The latest read round that the follower acknowledged (§6.4). */
  ackedRound = 0;
  /** `match` at the last heartbeat response. If it has not advanced since, appends may have been lost. */
  matchAtHeartbeat: LogIndex = logIndex(0);
  /** The priority in the follower's last heartbeat response. */
  leadershipPriority = 0;
  /**
   * Index of the configuration that removed this follower. It no longer counts toward a quorum, but receives
   * the log until it can learn that its removal committed, or until a timeout.
   */
  removalIndex: LogIndex | undefined;
  ticksSinceRemoval = 0;

  /** `admittedAt` is undefined for a server that was a member when the term began. See message.ts. */
  constructor(
    next: LogIndex,
    readonly admittedAt: LogIndex | undefined,
    maxInflightMessages: number,
    maxInflightBytes: number,
  ) {
    this.next = next;
    this.inflight = new InflightWindow(maxInflightMessages, maxInflightBytes);
  }

  becomeProbe(): void {
    // Resume from `match` even after a snapshot. If the snapshot was installed, `match` already reflects it.
    this.#reset("probe", logIndex(this.match + 1));
  }

  becomeReplicate(): void {
    this.#reset("replicate", logIndex(this.match + 1));
  }

  becomeSnapshot(meta: SnapshotMeta): void {
    this.#reset("snapshot", logIndex(Math.max(this.match, meta.index) + 1));
    this.snapshot = { meta, offset: 0, inflightEnd: undefined, inflightTicks: 0 };
  }

  #reset(state: ProgressState, next: LogIndex): void {
    this.state = state;
    this.next = next;
    this.probeSent = false;
    this.snapshot = undefined;
    this.sentCommit = logIndex(0);
    this.inflight.clear();
  }

  /** Whether flow control currently blocks appends. */
  isPaused(): boolean {
    switch (this.state) {
      case "probe":
        return this.probeSent;
      case "replicate":
        return this.inflight.isFull();
      case "snapshot":
        return true;
    }
  }

  /** Records that entries up to `lastIndex` were sent. `bytes` is 0 for an empty append. */
  recordSent(lastIndex: LogIndex, bytes: number, leaderCommit: LogIndex): void {
    this.sentCommit = logIndex(Math.max(this.sentCommit, Math.min(leaderCommit, lastIndex)));
    if (this.state === "probe") {
      this.probeSent = true;
      return;
    }
    invariant(this.state === "replicate", "an append was sent while a snapshot is in flight");
    if (bytes > 0) {
      this.inflight.add(lastIndex, bytes);
      this.next = logIndex(lastIndex + 1);
    }
  }

  /** Handles an acknowledgement. Returns false if it does not advance `match`. */
  maybeAdvance(match: LogIndex): boolean {
    if (this.state === "replicate") this.inflight.freeUpTo(match);
    if (match <= this.match) return false;
    this.match = match;
    this.next = logIndex(Math.max(this.next, match + 1));
    return true;
  }

  /**
   * Handles a rejected append by moving `next` back. `lastPossibleMatch` is derived from the follower's hint.
   * Returns false if the rejection is stale.
   */
  maybeBacktrack(rejectedIndex: LogIndex, lastPossibleMatch: LogIndex): boolean {
    switch (this.state) {
      case "replicate":
        // A rejection at or below `match` was superseded by a later acknowledgement.
        if (rejectedIndex <= this.match) return false;
        this.becomeProbe();
        return true;
      case "probe":
        if (rejectedIndex !== this.next - 1 || rejectedIndex <= this.match) return false;
        this.next = logIndex(
          Math.max(Math.min(rejectedIndex, lastPossibleMatch + 1), this.match + 1),
        );
        this.probeSent = false;
        return true;
      case "snapshot":
        return false;
    }
  }
}
