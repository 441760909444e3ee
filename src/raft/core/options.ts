// The core's options, their defaults and the interface for reading the log on disk.
import { invariant } from "./errors.js";
import type {
  Entry,
  HardState,
  LogIndex,
  Membership,
  NodeId,
  SnapshotMeta,
  Term,
} from "./types.js";

/**
 * The core's synchronous view of the disk. The core reads only entries that were reported as persisted, and
 * never one that a write in flight will replace.
 */
export interface LogReader {
  /** Index of the oldest readable entry. If the log is empty, the snapshot's index plus 1, or 1. */
  firstIndex(): LogIndex;
  /** Index of the newest entry on disk. If the log is empty, the snapshot's index or 0. */
  lastIndex(): LogIndex;
  /** Undefined if the entry is compacted or out of range. Defined for the entry just before `firstIndex()`. */
  term(index: LogIndex): Term | undefined;
  /** Returns entries in [from, to), up to about `maxBytes`. Returns at least one if the range is not empty. */
  entries(from: LogIndex, to: LogIndex, maxBytes: number): readonly Entry[];
  /** Newest snapshot on disk. */
  snapshot(): SnapshotMeta | undefined;
  /** Undefined if the snapshot has been replaced. Empty if `offset` is past its end. */
  snapshotChunk(meta: SnapshotMeta, offset: number, maxBytes: number): Uint8Array | undefined;
}

export interface RaftCoreOptions {
  readonly id: NodeId;
  readonly log: LogReader;
  readonly hardState: HardState;
  /**
   * The configuration before the first log entry, used if there is no snapshot. Pass the bootstrap
   * configuration, or `emptyMembership` if the server is joining or its log holds the configuration. The core
   * finds later configurations by scanning the log.
   */
  readonly membership: Membership;
  /**
   * The state machine's last applied index, at least that of the snapshot. The core delivers the entries after
   * it.
   */
  readonly applied: LogIndex;
  /** Uniform in [0, 1), seeded by the caller. */
  readonly random: () => number;
  /** Minimum election timeout. Each timeout is drawn at random from [n, 2n). Default 10. */
  readonly electionTicks?: number;
  /** Ticks between heartbeats. Default 1. */
  readonly heartbeatTicks?: number;
  /** Ticks between heartbeats while every peer is up to date and responsive. At least `heartbeatTicks`, the default. */
  readonly idleHeartbeatTicks?: number;
  /** Maximum payload of one append message. Default 256 KiB. */
  readonly maxEntriesBytes?: number;
  /** Maximum append messages in flight to one follower. Default 64. */
  readonly maxInflightMessages?: number;
  /** Maximum bytes in flight to one follower. Default 4 MiB. */
  readonly maxInflightBytes?: number;
  /** Maximum size of the leader's uncommitted proposals. Further proposals are rejected. Default 32 MiB. */
  readonly maxUncommittedBytes?: number;
  /** Maximum size of committed entries delivered but not yet reported as applied. Default 4 MiB. */
  readonly maxApplyingBytes?: number;
  /** Maximum size of one snapshot chunk. Default 256 KiB. */
  readonly snapshotChunkBytes?: number;
  /** Maximum reads waiting for a read index. Default 16384. */
  readonly maxPendingReads?: number;
  /**
   * 0 to 10, default 10. A server with a lower priority waits longer before it campaigns. A leader transfers
   * leadership to an up-to-date follower with a higher priority.
   */
  readonly leadershipPriority?: number;
  /** A leader that no longer hears from a quorum steps down (§6.2). Default true. */
  readonly checkQuorum?: boolean;
  /** Whether a pre-vote precedes each election (§9.6). Default true. */
  readonly preVote?: boolean;
  /**
   * Lets a candidate with an outdated log fetch the missing entries from a voter (docs/internals/raft.md).
   * Default true.
   */
  readonly catchUp?: boolean;
  /** Maximum size of the entries buffered during catch-up before they can be adopted. Default 4 MiB. */
  readonly maxCatchUpBytes?: number;
}

export const MAX_LEADERSHIP_PRIORITY = 10;

const KIB = 1024;
const MIB = 1024 * KIB;

const DEFAULTS = {
  electionTicks: 10,
  heartbeatTicks: 1,
  idleHeartbeatTicks: 1,
  maxEntriesBytes: 256 * KIB,
  maxInflightMessages: 64,
  maxInflightBytes: 4 * MIB,
  maxUncommittedBytes: 32 * MIB,
  maxApplyingBytes: 4 * MIB,
  snapshotChunkBytes: 256 * KIB,
  maxPendingReads: 16384,
  leadershipPriority: MAX_LEADERSHIP_PRIORITY,
  checkQuorum: true,
  preVote: true,
  catchUp: true,
  maxCatchUpBytes: 4 * MIB,
} as const;

/** The options with every default resolved. */
export type RaftConfig = Required<RaftCoreOptions>;

/** Applies the defaults. Throws `InvariantViolation` for invalid values. */
export function resolveOptions(options: RaftCoreOptions): RaftConfig {
  const config: RaftConfig = { ...DEFAULTS, ...options };
  invariant(config.heartbeatTicks >= 1, "heartbeatTicks must be 1 or more");
  invariant(
    config.electionTicks > config.heartbeatTicks,
    "electionTicks must be more than heartbeatTicks",
  );
  invariant(
    config.electionTicks > config.idleHeartbeatTicks,
    "electionTicks must be more than idleHeartbeatTicks",
  );
  for (const name of [
    "maxEntriesBytes",
    "maxInflightMessages",
    "maxInflightBytes",
    "maxUncommittedBytes",
    "maxApplyingBytes",
    "snapshotChunkBytes",
    "maxPendingReads",
    "maxCatchUpBytes",
  ] as const) {
    invariant(config[name] >= 1, `${name} must be 1 or more`);
  }
  invariant(
    config.leadershipPriority >= 0 && config.leadershipPriority <= MAX_LEADERSHIP_PRIORITY,
    `leadershipPriority must be 0 to ${MAX_LEADERSHIP_PRIORITY}`,
  );
  return config;
}
