// Finds out that the log went back, by Redis: it reflects decided entries alone, all of which a leader has.
// One that lacks some was elected on older copies of data folders, and would write over what was
// acknowledged since. It has to end at once: its log would soon be as long, with other entries.
import type { Applier } from "../../queue/leader/redis-sync.js";
import type { RedisPosition } from "../../queue/redis/apply/applied-value.js";

/** Thrown where Redis reflects an entry that the log of its leader does not have. */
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
  /** Undefined for an entry that the log does not have, or no more. */
  readonly termAt: (index: number) => number | undefined;
  /** Rejects where this node does not lead. */
  readonly confirmLeadership: () => Promise<unknown>;
}

/**
 * The applier of a new leader, which tells where Redis stands once the log is known to have come as far.
 * @param onFound nothing may be answered from then on
 */
export function wary(
  applier: Applier & { appliedEntry(): Promise<RedisPosition> },
  { lastIndex, termAt, confirmLeadership }: LeaderLog,
  onFound: (error: LogRolledBack) => void,
): Applier {
  let isKnown = false;
  const look = async (): Promise<void> => {
    const redis = await applier.appliedEntry();
    const hasIt = (): boolean =>
      redis.index <= lastIndex() && (termAt(redis.index) ?? redis.term) === redis.term;
    if (!hasIt()) {
      // One that was deposed lacks what its successor has decided.
      await confirmLeadership();
      if (!hasIt()) {
        const error = new LogRolledBack(redis, lastIndex());
        onFound(error);
        throw error;
      }
    }
    isKnown = true;
  };
  return {
    prove: () => applier.prove(),
    apply: (entries) => applier.apply(entries),
    appliedIndex: async () => {
      const index = await applier.appliedIndex();
      if (!isKnown && index >= 0) await look();
      return index;
    },
  };
}
