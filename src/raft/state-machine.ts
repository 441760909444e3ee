// The interface of the state machine that a Raft node replicates.
import type { Entry, LogIndex, SnapshotMeta } from "./core/index.js";

/**
 * An in-memory state machine. It starts empty and is rebuilt from the snapshot on disk and the log after it. An
 * error from any method except `snapshot` stops the node.
 */
export interface StateMachine {
  /**
   * Applies committed entries, exactly once and in order. They include no-ops and configurations, but only
   * "command" entries hold state machine data. Runs synchronously in the node's turn, so it must be fast.
   */
  apply(entries: readonly Entry[]): void;

  /**
   * Replaces the whole state with the snapshot at `meta.index`. Called at startup and after a snapshot arrives
   * from the leader. The node keeps voting and responding, but applies nothing until this resolves. It may be
   * called again after it fails with an error from `content`.
   *
   * @param content the bytes from `snapshot`, in different chunks, readable once. Let its errors propagate:
   *   they mean that the snapshot was replaced or the node is stopping.
   */
  restore(meta: SnapshotMeta, content: AsyncIterable<Uint8Array>): Promise<void>;

  /**
   * Produces a snapshot, which is written to disk while entries continue to be applied. If it returns undefined
   * or throws, the node retries at the policy's next threshold. Without this method, the log is never
   * compacted.
   *
   * @param applied the last applied index
   * @param signal aborted if the node stops or restores another snapshot
   */
  snapshot?(
    applied: LogIndex,
    signal: AbortSignal,
  ): StateSnapshot | undefined | Promise<StateSnapshot | undefined>;

  /**
   * The highest index that may be compacted, regardless of snapshots. Called once per tick. Without this
   * method, only snapshots limit compaction.
   */
  mayCompactThrough?(): LogIndex;
}

export interface StateSnapshot {
  /** The content is the state after this entry. Applying the later entries to it yields any later state. */
  readonly index: LogIndex;
  /** Chunks of any size, read as fast as the disk accepts them. */
  readonly content: Iterable<Uint8Array> | AsyncIterable<Uint8Array>;
}
