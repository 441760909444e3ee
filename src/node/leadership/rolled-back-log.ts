// Detects a rolled-back log by comparing it with Redis. Redis reflects only committed entries, and a leader has
// all of those. A leader that lacks some was elected from old copies of the data directories, and would
// overwrite acknowledged work. It must exit immediately, before its log reaches the same length with different
// entries.
import type { Applier } from "../../queue/leader/redis-pipeline/redis-sync.js";
import type { RedisPosition } from "../../queue/redis/apply/applied-value.js";

/** Thrown if Redis reflects an entry that the leader's log does not have. */
export class LogRolledBack extends Error {
  override readonly name = "LogRolledBack";

  constructor({ index, term }: RedisPosition, lastIndex: number) {
    super(
      `Redis reflects entry ${index} of term ${term}, which is missing from this leader's log (last entry ` +
        `${lastIndex}): the data folders were restored from older copies. Restore the newer ones, or discard ` +
        "everything acknowledged since by removing the mesh's keys from Redis, then restart",
    );
  }
}

export interface LeaderLog {
  readonly lastIndex: () => number;
  /** Undefined if the entry does not exist or is compacted. */
  readonly termAt: (index: number) => number | undefined;
  /** Rejects if this node does not lead. */
  readonly confirmLeadership: () => Promise<unknown>;
}

/**
 * Wraps a new leader's applier so that it reports Redis's applied index only after checking that the log has
 * that entry.
 * @param onRollback called on a rollback, after which the node must not respond any more
 */
export function withRollbackCheck(
  applier: Applier & { appliedEntry(): Promise<RedisPosition> },
  { lastIndex, termAt, confirmLeadership }: LeaderLog,
  onRollback: (error: LogRolledBack) => void,
): Applier {
  let isChecked = false;
  const checkLog = async (): Promise<void> => {
    const position = await applier.appliedEntry();
    const hasEntry = (): boolean =>
      position.index <= lastIndex() && (termAt(position.index) ?? position.term) === position.term;
    if (!hasEntry()) {
      // A deposed leader also lacks the entries that its successor committed.
      await confirmLeadership();
      if (!hasEntry()) {
        const error = new LogRolledBack(position, lastIndex());
        onRollback(error);
        throw error;
      }
    }
    isChecked = true;
  };
  return {
    scrubber: applier.scrubber,
    convert: applier.convert?.bind(applier),
    checkPermissions: () => applier.checkPermissions(),
    apply: (entries) => applier.apply(entries),
    appliedIndex: async () => {
      const index = await applier.appliedIndex();
      if (!isChecked && index >= 0) await checkLog();
      return index;
    },
  };
}
