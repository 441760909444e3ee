// Waits for the outcome of submissions with a unique key. Whether one created a task is known only after Redis
// has applied it.
import { QueueError } from "../../contract/errors.js";
import type { ApplyOutcome } from "../redis/apply/apply-outcome.js";

/** How long to wait for Redis to apply a committed entry. */
const DECIDE_MS = 2_000;
const RETRY_AFTER_MS = 1_000;

interface Open {
  /** The existing task that the submission resolved to. */
  existingId: string | undefined;
  index: number;
  settle: (() => void) | undefined;
}

/** Tracks one submission, starting before it is proposed. */
export interface Decision {
  /**
   * Resolves once Redis has applied the submission, with the existing task's ID if Redis reported a duplicate.
   * That report can be lost.
   *
   * @param index the index at which the submission committed
   * @throws QueueError "outcome_unknown" if Redis does not apply it in time
   */
  at(index: number): Promise<string | undefined>;
  /** Stops tracking the submission, for example because it was not committed. */
  drop(): void;
}

export class UniqueDecisions {
  /** Bounded by the submissions in flight. */
  readonly #open = new Map<string, Open>();
  #reached = 0;
  #closed = false;
  readonly #slackMs: () => number;

  constructor(slackMs = (): number => 0) {
    this.#slackMs = slackMs;
  }

  isOpen(id: string): boolean {
    return this.#open.has(id);
  }

  /** Call before proposing, so that no outcome is missed. */
  expect(id: string): Decision {
    const open: Open = { existingId: undefined, index: Infinity, settle: undefined };
    this.#open.set(id, open);
    const drop = (): void => {
      if (this.#open.get(id) === open) this.#open.delete(id);
    };
    return { drop, at: (index) => this.#decided(open, index).finally(drop) };
  }

  /** Records the duplicates that Redis reported. */
  told({ duplicates }: ApplyOutcome): void {
    for (const { id, existingId } of duplicates) {
      const open = this.#open.get(id);
      if (open !== undefined) open.existingId = existingId;
    }
  }

  /** Call once Redis has applied the log up to `index` and all its outcomes are recorded. */
  redisReached(index: number): void {
    this.#reached = index;
    for (const open of this.#open.values()) if (open.index <= index) open.settle?.();
  }

  /** Ends all waits at the end of the term. Undecided submissions fail with "outcome_unknown". */
  close(): void {
    this.#closed = true;
    for (const open of this.#open.values()) open.settle?.();
  }

  async #decided(open: Open, index: number): Promise<string | undefined> {
    open.index = index;
    if (this.#reached < index && !this.#closed) {
      await new Promise<void>((resolve) => {
        const timer = setTimeout(resolve, DECIDE_MS + this.#slackMs());
        open.settle = () => {
          clearTimeout(timer);
          resolve();
        };
      });
    }
    if (open.existingId !== undefined || this.#reached >= index) return open.existingId;
    throw undecided();
  }
}

/** The error for a committed submission whose outcome cannot be read. */
export function undecided(): QueueError {
  return new QueueError(
    "outcome_unknown",
    "could not check the key in Redis: submit the task again",
    { retryAfterMs: RETRY_AFTER_MS },
  );
}
