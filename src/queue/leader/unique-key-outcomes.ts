// Waits for the outcome of submissions with a unique key. Whether one created a task is known only after Redis
// has applied it.
import { QueueError } from "../../contract/errors.js";
import type { ApplyOutcome } from "../redis/apply/apply-outcome.js";

/** How long to wait for Redis to apply a committed entry. */
const APPLY_TIMEOUT_MS = 2_000;
const RETRY_AFTER_MS = 1_000;

interface TrackedSubmission {
  /** The existing task that the submission resolved to. */
  existingId: string | undefined;
  index: number;
  settle: (() => void) | undefined;
}

/** Tracks one submission, starting before it is proposed. */
export interface PendingOutcome {
  /**
   * Resolves once Redis has applied the submission, with the existing task's ID if Redis reported a duplicate.
   * That report can be lost.
   *
   * @param index the index at which the submission committed
   * @throws QueueError "outcome_unknown" if Redis does not apply it in time
   */
  wait(index: number): Promise<string | undefined>;
  /** Stops tracking the submission, for example because it was not committed. */
  drop(): void;
}

export class UniqueKeyOutcomes {
  /** Bounded by the submissions in flight. */
  readonly #tracked = new Map<string, TrackedSubmission>();
  #redisIndex = 0;
  #closed = false;
  readonly #slackMs: () => number;

  constructor(slackMs = (): number => 0) {
    this.#slackMs = slackMs;
  }

  isTracking(id: string): boolean {
    return this.#tracked.has(id);
  }

  /** Call before proposing, so that no outcome is missed. */
  track(id: string): PendingOutcome {
    const tracked: TrackedSubmission = {
      existingId: undefined,
      index: Infinity,
      settle: undefined,
    };
    this.#tracked.set(id, tracked);
    const drop = (): void => {
      if (this.#tracked.get(id) === tracked) this.#tracked.delete(id);
    };
    return { drop, wait: (index) => this.#wait(tracked, index).finally(drop) };
  }

  /** Records the duplicates that Redis reported. */
  handleOutcome({ duplicates }: ApplyOutcome): void {
    for (const { id, existingId } of duplicates) {
      const tracked = this.#tracked.get(id);
      if (tracked !== undefined) tracked.existingId = existingId;
    }
  }

  /** Call once Redis has applied the log up to `index` and all its outcomes are recorded. */
  redisReached(index: number): void {
    this.#redisIndex = index;
    for (const tracked of this.#tracked.values()) if (tracked.index <= index) tracked.settle?.();
  }

  /** Ends all waits at the end of the term. Submissions without an outcome fail with "outcome_unknown". */
  close(): void {
    this.#closed = true;
    for (const tracked of this.#tracked.values()) tracked.settle?.();
  }

  async #wait(tracked: TrackedSubmission, index: number): Promise<string | undefined> {
    tracked.index = index;
    if (this.#redisIndex < index && !this.#closed) {
      await new Promise<void>((resolve) => {
        const timer = setTimeout(resolve, APPLY_TIMEOUT_MS + this.#slackMs());
        tracked.settle = () => {
          clearTimeout(timer);
          resolve();
        };
      });
    }
    if (tracked.existingId !== undefined || this.#redisIndex >= index) return tracked.existingId;
    throw outcomeUnknown();
  }
}

/** The error for a committed submission whose outcome cannot be read. */
export function outcomeUnknown(): QueueError {
  return new QueueError(
    "outcome_unknown",
    "could not check the key in Redis: submit the task again",
    { retryAfterMs: RETRY_AFTER_MS },
  );
}
