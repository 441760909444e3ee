// The core's output. The core does no I/O. It returns batches of work, and the driver reports when each write
// is durable.
import type { RaftEvent } from "./raft-event.js";
import type { Message } from "./message.js";
import type {
  Entry,
  HardState,
  LogIndex,
  Membership,
  NodeId,
  SnapshotMeta,
  Term,
} from "./types.js";

export type Role = "follower" | "pre-candidate" | "candidate" | "leader";

/** Volatile state that observers are notified of. */
export interface SoftState {
  readonly role: Role;
  readonly leader: NodeId | undefined;
  readonly term: Term;
}

/** A read that may be served once the state machine has applied `readIndex` (§6.4). */
export interface ReadReady {
  readonly requestId: number;
  /**
   * Undefined if the read failed, for example because there is no leader or leadership was lost. The caller may
   * retry.
   */
  readonly readIndex: LogIndex | undefined;
}

/**
 * A batch of work. The driver must:
 *
 * 1. Send `messages` immediately. They do not wait for the disk, so a leader replicates while it writes
 *   (§10.2.1).
 * 2. Make `write` durable, in order, with one sync. Then call `core.persisted(write.sequence)`, and only then
 *   send `write.messagesAfter` (votes and acknowledgements).
 * 3. Apply `committed` in order, then call `core.applied(index)`.
 * 4. Serve `reads`.
 *
 * The driver may take more batches while a write is in flight. Writes must finish in order.
 */
export interface Ready {
  readonly softState: SoftState | undefined;
  readonly membership: Membership | undefined;
  readonly messages: readonly Message[];
  readonly write: Write | undefined;
  readonly committed: readonly Entry[];
  readonly reads: readonly ReadReady[];
  /**
   * A received snapshot that is complete and durable. Restore the state machine from it before applying
   * `committed`, then call `core.applied(restore.index)`.
   */
  readonly restore: SnapshotMeta | undefined;
  /** Events for observability. */
  readonly events: readonly RaftEvent[];
}

export interface Write {
  /** Starts at 1 and increases by 1. */
  readonly sequence: number;
  /** Undefined if unchanged. */
  readonly hardState: HardState | undefined;
  /** Entries to append. Existing entries from entries[0].index onward are truncated first. */
  readonly entries: readonly Entry[];
  /**
   * A received snapshot chunk to store. Offset 0 starts a new snapshot and discards any partial one.
   *
   * If `done` is set, the write has no entries. The driver verifies the snapshot and replaces the whole log
   * with it. If the checksum is wrong, it keeps the log, discards the snapshot and calls
   * `core.persistedButSnapshotCorrupt(sequence)` instead of `persisted`.
   */
  readonly snapshotChunk:
    | {
        readonly meta: SnapshotMeta;
        readonly offset: number;
        readonly data: Uint8Array;
        readonly done: boolean;
      }
    | undefined;
  readonly messagesAfter: readonly Message[];
}
