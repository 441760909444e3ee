// Records whether schedule occurrences with a unique key created a task. Only Redis knows that, so the leader
// reads the result and writes it to the log, which updates the schedule table on every node. Until then the
// table lists the occurrence as unresolved, so the next leader can resolve it. That leader never received the
// outcome, which is why the result is read from Redis.
import { isRedisFailure } from "../../redis/errors.js";
import type { TaskReader } from "../../redis/reader.js";
import type { ScheduleTable } from "../../state/schedule-table.js";
import type { EntryProposer } from "../scheduler/entry-proposer.js";
import type { Verdicts } from "./verdicts.js";

/** Limits the size of one log entry. */
const MAX_RESOLUTIONS_PER_COMMAND = 500;

export interface OccurrenceResolverParts {
  readonly table: Pick<ScheduleTable, "withUnresolved">;
  readonly reader: Pick<TaskReader, "readAtIndex" | "existing">;
  readonly proposer: Pick<EntryProposer, "lastIndex" | "command">;
  readonly verdicts: Pick<Verdicts, "of">;
  readonly isInSync: () => boolean;
}

export class OccurrenceResolver {
  readonly #parts: OccurrenceResolverParts;
  /** Uncommitted resolutions by task ID. The promises never reject. */
  readonly #inFlight = new Map<string, Promise<void>>();

  constructor(parts: OccurrenceResolverParts) {
    this.#parts = parts;
  }

  /**
   * Proposes a resolution for each occurrence that Redis has applied, and does not wait for the commit.
   * Call it after each batch, so that it precedes the entries that could remove the task.
   *
   * @throws RedisUnavailable
   */
  async resolve(redisIndex: number): Promise<void> {
    const { table, reader, proposer } = this.#parts;
    const applied = table
      .withUnresolved()
      .flatMap(({ schedule, unresolved }) =>
        unresolved
          .filter(({ index, taskId }) => index <= redisIndex && !this.#inFlight.has(taskId))
          .map(({ taskId }) => ({ schedule: schedule.name, taskId })),
      );
    for (let from = 0; from < applied.length; from += MAX_RESOLUTIONS_PER_COMMAND) {
      const page = applied.slice(from, from + MAX_RESOLUTIONS_PER_COMMAND);
      const ids = page.map(({ taskId }) => taskId);
      const created = await reader.readAtIndex(redisIndex, () => reader.existing(ids));
      const resolutions = page.map((one) => ({ ...one, skipped: !created.has(one.taskId) }));
      const untrack = (): void => {
        for (const id of ids) this.#inFlight.delete(id);
      };
      // A proposal fails only when the term ends.
      const committed = proposer
        .command({ $case: "resolveOccurrences", value: { resolutions } })
        .then(untrack, untrack);
      for (const id of ids) this.#inFlight.set(id, committed);
    }
  }

  /** Waits until all proposed occurrences are resolved, unless Redis is unavailable. */
  async flush(): Promise<void> {
    const { proposer, verdicts, isInSync } = this.#parts;
    if (!isInSync()) return;
    const { index, isApplied } = await verdicts.of(Promise.resolve(proposer.lastIndex));
    if (!isApplied) return;
    try {
      await this.resolve(index);
    } catch (error) {
      if (!isRedisFailure(error)) throw error;
    }
    await Promise.all(this.#inFlight.values());
  }
}
