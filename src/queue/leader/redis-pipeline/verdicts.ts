// Gives the proposer of a command Redis's verdict on it. Some results depend on the full state, such as whether a
// unique key is free or a condition holds, so they are known only after Redis has applied the entry.
import type { ApplyOutcome } from "../../redis/apply/apply-outcome.js";

/** A command waits for another timeout for each of these. */
const BYTES_PER_TIMEOUT = 2 * 1_048_576;

export interface Verdict {
  /** The index by which the command was committed. */
  readonly index: number;
  /** Whether Redis has applied the log up to `index`. False if it was too slow or the term ended. */
  readonly isApplied: boolean;
  /**
   * The outcome of the entry at `index`. Undefined if the entry is not applied, if Redis's reply was lost, or if
   * the entry had nothing to report. A caller that needs to distinguish the last two must read Redis.
   */
  readonly outcome: ApplyOutcome | undefined;
  /**
   * For a command that can span entries: every outcome since it was proposed, up to `index`, in log order. They
   * include those of other callers' entries.
   */
  readonly outcomes: readonly ApplyOutcome[];
}

export class Verdicts {
  readonly #reached: (index: number) => Promise<boolean>;
  /** The outcomes that each waiting caller has collected. Bounded by the calls in flight. */
  readonly #collected = new Set<ApplyOutcome[]>();

  /**
   * @param reached resolves with true once Redis has applied the log up to `index` and the outcomes are recorded,
   *   or with false after a timeout or at the end of the term
   */
  constructor(reached: (index: number) => Promise<boolean>) {
    this.#reached = reached;
  }

  /**
   * Waits for a command to be committed and applied. Call it in the same tick as the proposal.
   *
   * @param committed resolves with the command's index. If it rejects, so does this call.
   * @param isNeeded called after the commit. If it returns false, the call resolves without waiting for Redis,
   *   which would otherwise apply deferred entries immediately.
   * @param bytes the size of the command. A large one may take longer, and its resend would add to the delay.
   */
  async of(
    committed: Promise<number>,
    isNeeded = (): boolean => true,
    bytes = 0,
  ): Promise<Verdict> {
    const collected: ApplyOutcome[] = [];
    this.#collected.add(collected);
    try {
      const index = await committed;
      const isApplied = isNeeded() && (await this.#waitFor(index, bytes));
      const outcomes = collected.filter((outcome) => outcome.index <= index);
      const last = outcomes.at(-1);
      return { index, isApplied, outcome: last?.index === index ? last : undefined, outcomes };
    } finally {
      this.#collected.delete(collected);
    }
  }

  async #waitFor(index: number, bytes: number): Promise<boolean> {
    for (let left = bytes; left >= 0; left -= BYTES_PER_TIMEOUT)
      if (await this.#reached(index)) return true;
    return false;
  }

  /** Records a new outcome. Outcomes must arrive in log order. */
  record(outcome: ApplyOutcome): void {
    for (const collected of this.#collected) collected.push(outcome);
  }
}
