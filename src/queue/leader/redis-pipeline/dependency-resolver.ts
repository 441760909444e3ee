// When a task finishes, its dependents must be unblocked or cancelled. Redis reports that such work remains,
// and this class proposes Settle commands for it, one at a time.
import type { ApplyOutcome } from "../../redis/apply/apply-outcome.js";
import type { TaskReader } from "../../redis/reader.js";
import type { EntryProposer } from "../scheduler/entry-proposer.js";
import type { PromotionClock } from "../scheduler/promotion-clock.js";

/** Delay before retrying a failed read of the next scheduled time. */
const RETRY_AFTER_MS = 1_000;
/** Maximum tasks per Settle command. A full command takes a few milliseconds of Redis time. */
const MAX_SETTLED_PER_ENTRY = 500;

export type DependencyReader = Pick<TaskReader, "readAtIndex" | "isSettling" | "nextScheduledAtMs">;

export interface DependencyResolverParts {
  readonly reader: DependencyReader;
  readonly proposer: Pick<EntryProposer, "command">;
  readonly promotions: Pick<PromotionClock, "schedule">;
}

export class DependencyResolver {
  readonly #parts: DependencyResolverParts;
  #needsSettle = false;
  /** Index of the Settle command that Redis has not applied yet. Infinity while it is being proposed. */
  #proposedIndex: number | undefined;
  #redisIndex = 0;
  #retryTimer: NodeJS.Timeout | undefined;
  #stopped = false;

  constructor(parts: DependencyResolverParts) {
    this.#parts = parts;
  }

  stop(): void {
    this.#stopped = true;
    clearTimeout(this.#retryTimer);
  }

  handleOutcome({ settling }: ApplyOutcome): void {
    if (settling.length > 0) this.#needsSettle = true;
  }

  /**
   * Queries Redis for remaining work, because outcomes may have been missed.
   * @throws RedisUnavailable
   */
  async reload(): Promise<void> {
    if (await this.#read((reader) => reader.isSettling())) this.#needsSettle = true;
    this.#proposeSettle();
  }

  /** Records that Redis has applied the log up to `index`. */
  redisReached(index: number): void {
    this.#redisIndex = index;
    this.#advance();
  }

  #advance(): void {
    if (this.#proposedIndex !== undefined && this.#proposedIndex <= this.#redisIndex) {
      this.#proposedIndex = undefined;
      void this.#readNextDueTime();
    }
    this.#proposeSettle();
  }

  /** Unblocked dependents may have become scheduled, which only Redis knows. */
  async #readNextDueTime(): Promise<void> {
    clearTimeout(this.#retryTimer);
    try {
      const nextMs = await this.#read((reader) => reader.nextScheduledAtMs());
      if (nextMs !== undefined && !this.#stopped) this.#parts.promotions.schedule(nextMs);
    } catch {
      if (this.#stopped) return;
      this.#retryTimer = setTimeout(() => void this.#readNextDueTime(), RETRY_AFTER_MS);
    }
  }

  #read<T>(read: (reader: DependencyReader) => Promise<T>): Promise<T> {
    const { reader } = this.#parts;
    return reader.readAtIndex(this.#redisIndex, () => read(reader));
  }

  #proposeSettle(): void {
    if (!this.#needsSettle || this.#proposedIndex !== undefined || this.#stopped) return;
    this.#needsSettle = false;
    this.#proposedIndex = Infinity;
    const command = { $case: "settle", value: { limit: MAX_SETTLED_PER_ENTRY } } as const;
    this.#parts.proposer.command(command).then(
      (index) => {
        this.#proposedIndex = index;
        if (index <= this.#redisIndex) this.#advance();
      },
      // The leader is closing. The next leader settles the rest.
      () => (this.#proposedIndex = undefined),
    );
  }
}
