// The removal rules for tasks that have their own age limit, and for queues that limit their number of finished
// tasks. Such a limit can be zero, so a task is removed only after Redis has shown it as finished for a grace
// period.
import type { ExpireRule } from "../../../gen/mesh/v1/command.js";
import type { QueueControls } from "../../../gen/mesh/v1/queue.js";
import { TaskStatus } from "../../../gen/mesh/v1/task.js";
import { retentionSuffix } from "../../redis/keys.js";
import type { FinishedTaskSet } from "../../redis/reader.js";

/** The time that a waiting client has to read a result. It exceeds the pauses between a client's reads. */
const READ_GRACE_MS = 2_000;

/** The log index that Redis had applied at a given time. */
interface Sample {
  readonly atMs: number;
  readonly index: number;
}

/** The mesh's count and size limits also apply to tasks with their own age limit, as a separate group. */
type MeshLimits = (status: TaskStatus) => { readonly maxCount: number; readonly cutoffMs: number };

export class RetentionOverrides {
  readonly #queues: () => Iterable<QueueControls>;
  /** Oldest first, and all within the grace period. */
  #samples: Sample[] = [];
  /** The newest sample from before the grace period. */
  #lastVisibleSample: Sample | undefined;
  /** For each set that got a rule since the last tick, its oldest score at that time. */
  readonly #lastRuleScores = new Map<string, number>();
  /** Whether the last `planRemovals` found tasks with their own age limit. */
  hasOwnAges = false;

  constructor(queues: () => Iterable<QueueControls>) {
    this.#queues = queues;
  }

  /**
   * Samples Redis's applied index. Call it about once per second.
   * @param index 0 until Redis has been read in this term
   */
  tick(atMs: number, index: number): void {
    if (index > 0) this.#samples.push({ atMs, index });
    while ((this.#samples[0]?.atMs ?? Infinity) <= atMs - READ_GRACE_MS)
      this.#lastVisibleSample = this.#samples.shift();
    this.#lastRuleScores.clear();
  }

  /** Restarts the grace period after an outage, because clients may not have been able to read the results. */
  resetSamples(): void {
    this.#samples = [];
    this.#lastVisibleSample = undefined;
  }

  queuesWithCountLimit(): string[] {
    return [...this.#queues()].flatMap(({ name, limits }) =>
      (limits?.retention?.completedCount ?? limits?.retention?.deadCount) === undefined ? [] : name,
    );
  }

  /** The rules to propose now, and the earliest time at which another can be needed. */
  planRemovals(
    sets: readonly FinishedTaskSet[],
    meshLimits: MeshLimits,
  ): { rules: ExpireRule[]; nextDueMs: number } {
    const retentions = new Map(
      Array.from(this.#queues(), ({ name, limits }) => [name, limits?.retention]),
    );
    const lastVisibleSample = this.#lastVisibleSample;
    const rules: ExpireRule[] = [];
    let nextDueMs = Infinity;
    this.hasOwnAges = sets.some(({ ownAge }) => ownAge);
    for (const set of sets) {
      const { status, ownAge, queue, count, oldestMs } = set;
      if (oldestMs === undefined || (ownAge !== true && queue === undefined)) continue;
      const countName = status === TaskStatus.COMPLETED ? "completedCount" : "deadCount";
      const { maxCount = Infinity, cutoffMs = 0 } =
        queue === undefined ? meshLimits(status) : { maxCount: retentions.get(queue)?.[countName] };
      const isOverLimit = count > maxCount || oldestMs < cutoffMs;
      if (!isOverLimit && queue !== undefined) continue;
      nextDueMs = Math.min(nextDueMs, isOverLimit ? 0 : oldestMs);
      if (lastVisibleSample === undefined) continue;
      const isDue = oldestMs < lastVisibleSample.atMs || (isOverLimit && queue === undefined);
      // If a rule left the oldest task in place, repeating it before the next tick would remove nothing.
      const name = `${status}${retentionSuffix(set)}`;
      if (!isDue || this.#lastRuleScores.get(name) === oldestMs) continue;
      this.#lastRuleScores.set(name, oldestMs);
      const endedBeforeMs = queue === undefined ? Math.max(lastVisibleSample.atMs, cutoffMs) : 0;
      rules.push({
        status,
        ownAge,
        queue,
        endedBeforeMs,
        maxCount,
        changedThrough: lastVisibleSample.index,
      });
    }
    return { rules, nextDueMs };
  }
}
