// Tracks how much of the log Redis has applied. As Redis advances, it processes the outcomes, drops the
// speculative state that Redis now reflects and reads the backlog.
import type { DefinitionCache } from "../../state/definition-cache.js";
import { mayMatchExisting } from "../../state/definition-rules.js";
import type { PendingSet } from "../../pending/pending-set.js";
import type { ApplyOutcome } from "../../redis/apply/apply-outcome.js";
import { IndexWaiters } from "../../redis/apply/index-waiters.js";
import { RedisUnavailable } from "../../redis/errors.js";
import { OccurrenceResolver } from "./occurrence-resolver.js";
import { taskSequence } from "../../state/committed-entry.js";
import type { ScheduleTable } from "../../state/schedule-table.js";
import { pendingFromRedis, type PendingTask } from "../../task/pending-task.js";
import type { Backlog } from "./backlog.js";
import type { MeteredLog } from "../scheduler/metered-log.js";
import type { DeadlineMonitor } from "./deadline-monitor.js";
import type { DependencyResolver } from "./dependency-resolver.js";
import type { CoalescingTrigger } from "../scheduler/coalescing-trigger.js";
import type { EntryProposer } from "../scheduler/entry-proposer.js";
import type { SpeculativeState } from "../scheduler/speculative-state.js";
import type { LeaderLogger, LeaderReader } from "../leader-parts.js";
import type { MemoryMonitor } from "./memory-monitor.js";
import { MAX_UNSWEPT, type ParentHolds } from "../scheduler/parent-holds.js";
import type { PromotionClock } from "../scheduler/promotion-clock.js";
import type { CommittedLog, RedisSyncEvents, SyncState } from "./redis-sync.js";
import type { Retention } from "./retention.js";
import type { TransactionQueue } from "../scheduler/transaction-queue.js";
import type { Verdicts } from "./verdicts.js";

/** How long to wait for Redis to apply a committed entry. */
const APPLY_TIMEOUT_MS = 2_000;

export interface RedisProgressParts {
  /** The term's first entry. Redis is not trusted until it has applied it. */
  readonly startIndex: number;
  readonly log: MeteredLog;
  readonly committedLog: Pick<CommittedLog, "appliedIndex">;
  readonly reader: LeaderReader;
  readonly definitions: DefinitionCache;
  readonly pending: PendingSet;
  readonly backlog: Backlog;
  readonly speculativeState: SpeculativeState;
  readonly parentHolds: ParentHolds;
  readonly promotions: PromotionClock;
  readonly verdicts: Verdicts;
  readonly transactions?: TransactionQueue;
  readonly deadlines: DeadlineMonitor;
  readonly dependencies: DependencyResolver;
  readonly retention: Retention;
  readonly schedules: ScheduleTable;
  readonly proposer: EntryProposer;
  readonly memory: MemoryMonitor;
  readonly proposalTrigger: CoalescingTrigger;
  /** Called when Redis has applied more entries. */
  readonly onApplied?: () => void;
  /** Called when a caller starts waiting for Redis, so that no entry stays deferred. */
  readonly onAwaited?: () => void;
  readonly slackMs?: (() => number) | undefined;
  readonly logger: LeaderLogger;
}

export class RedisProgress implements RedisSyncEvents {
  readonly occurrences: OccurrenceResolver;
  readonly #parts: RedisProgressParts;
  /**
   * Only outcomes after this index are new. A Redis that is behind it, for example after losing writes, shows
   * tasks as pending that were already assigned.
   */
  #trustedAfterIndex: number;
  #state: SyncState = { kind: "in-sync" };
  /** Bounded by the submissions in flight. */
  readonly #waiters = new IndexWaiters();
  #hasSweepReports = false;
  #closed = false;
  #caughtUp: Promise<void> | undefined;
  /** Resolves `caughtUp` for the rest of the term. */
  #finishCatchUp = (): void => {
    this.#caughtUp = Promise.resolve();
  };

  constructor(parts: RedisProgressParts) {
    this.#parts = parts;
    this.#trustedAfterIndex = parts.startIndex;
    this.occurrences = new OccurrenceResolver({
      table: parts.schedules,
      reader: parts.reader,
      proposer: parts.proposer,
      verdicts: parts.verdicts,
      isInSync: () => this.#state.kind === "in-sync",
    });
  }

  get state(): SyncState {
    return this.#state;
  }

  /**
   * The log index that the Redis primary has applied.
   * @throws RedisUnavailable unless it has everything that earlier leaders acknowledged
   */
  readableIndex(): number {
    if (this.#state.kind !== "in-sync") throw new RedisUnavailable(this.#state.reason);
    if (!this.#parts.backlog.isLoaded) throw new RedisUnavailable("it is catching up");
    return this.#waiters.appliedIndex;
  }

  /** Resolves with true once Redis has applied the log up to `index`, or false after two seconds plus slack. */
  reached(index: number): Promise<boolean> {
    if (this.#closed) return Promise.resolve(false);
    const { onAwaited, slackMs } = this.#parts;
    if (this.#waiters.appliedIndex < index) onAwaited?.();
    return this.#waiters.waitFor(index, APPLY_TIMEOUT_MS + (slackMs?.() ?? 0));
  }

  /** Resolves when Redis is first read in this term or is found to be unavailable, or after two seconds. */
  caughtUp(): Promise<void> {
    return (this.#caughtUp ??= new Promise((resolve) => {
      const timer = setTimeout(resolve, APPLY_TIMEOUT_MS);
      this.#finishCatchUp = () => {
        clearTimeout(timer);
        resolve();
      };
    }));
  }

  /** Stops reading Redis, and resolves pending `reached` calls with false. */
  close(): void {
    this.#closed = true;
    this.#finishCatchUp();
    this.#waiters.close();
  }

  onState(state: SyncState): void {
    const { backlog, logger } = this.#parts;
    const { kind } = this.#state;
    this.#state = state;
    if (state.kind !== "in-sync") {
      backlog.invalidate();
      this.#finishCatchUp();
    }
    if (state.kind === kind) return;
    if (state.kind === "in-sync") logger.info({}, "Redis is in sync with the log");
    else logger.warn({ reason: state.reason }, "Redis is behind the log");
  }

  async onProgress(redisIndex: number, outcomes: readonly ApplyOutcome[]): Promise<boolean> {
    const { log, speculativeState, pending, proposalTrigger } = this.#parts;
    const { retention, deadlines, dependencies } = this.#parts;
    this.#waiters.update(redisIndex);
    log.redisReached(redisIndex);
    this.#parts.onApplied?.();
    this.#parts.memory.entriesApplied();
    this.#handleOutcomes(redisIndex, outcomes);
    // This must follow the outcomes, because a later entry in the batch may supersede one of them.
    const hasPromoted = speculativeState.redisReached(redisIndex);
    const { transactions, proposer, backlog } = this.#parts;
    if (transactions?.redisReached(redisIndex, proposer.lastIndex) === true) backlog.invalidate();
    if (transactions?.needsEntry === true) proposalTrigger.request();
    if (!backlog.isLoaded) this.#parts.parentHolds.invalidate();
    this.#parts.parentHolds.redisReached(redisIndex);
    retention.redisReached(redisIndex);
    deadlines.redisReached(redisIndex);
    dependencies.redisReached(redisIndex);
    if (this.#closed || redisIndex < this.#trustedAfterIndex) return true;
    try {
      await this.#read(redisIndex, hasPromoted);
    } catch (error) {
      if (!(error instanceof RedisUnavailable)) throw error;
      this.#parts.backlog.invalidate();
      return false;
    } finally {
      if (pending.size > 0) proposalTrigger.request();
    }
    return true;
  }

  async #read(redisIndex: number, hasPromoted: boolean): Promise<void> {
    const { backlog, committedLog, deadlines, dependencies, promotions, reader } = this.#parts;
    await this.occurrences.resolve(redisIndex);
    const isFirstRead = !backlog.isLoaded;
    if (isFirstRead || this.#hasSweepReports) {
      this.#hasSweepReports = false;
      const read = () => reader.family.unswept(MAX_UNSWEPT);
      this.#parts.parentHolds.load(await reader.readAtIndex(redisIndex, read));
    }
    const hasUnappliedEntries = (): boolean =>
      this.#closed || committedLog.appliedIndex() > redisIndex;
    await backlog.refill(redisIndex, hasUnappliedEntries);
    this.#parts.transactions?.backlogLoaded(redisIndex);
    if (isFirstRead) {
      this.#finishCatchUp();
      deadlines.refresh();
      await dependencies.reload();
    }
    if (hasPromoted || isFirstRead) {
      const nextMs = await reader.readAtIndex(redisIndex, () => reader.nextScheduledAtMs());
      promotions.complete(nextMs);
    }
  }

  #handleOutcomes(redisIndex: number, outcomes: readonly ApplyOutcome[]): void {
    const previousTrustedAfterIndex = this.#trustedAfterIndex;
    for (const outcome of outcomes) {
      if (outcome.index > previousTrustedAfterIndex) this.#handleOutcome(outcome);
      this.#trustedAfterIndex = Math.max(this.#trustedAfterIndex, outcome.index);
    }
    this.#trustedAfterIndex = Math.max(this.#trustedAfterIndex, redisIndex);
  }

  #prepareListed({ id, queue, place, mutable }: PendingTask): void {
    const { pending, backlog, transactions } = this.#parts;
    // A listed task that is in memory is reported again when it gains a variable or a child, or is released.
    if (mutable || pending.get(id)?.place !== place) pending.remove(id);
    if (!backlog.isLoaded) transactions?.holdUntilLoaded(queue);
  }

  /** Processes what only Redis knows, such as tasks that became pending, duplicates and contradictions. */
  #handleOutcome(outcome: ApplyOutcome): void {
    const { speculativeState, pending, verdicts, definitions, logger } = this.#parts;
    verdicts.record(outcome);
    this.#parts.transactions?.handleOutcome(outcome);
    this.#parts.dependencies.handleOutcome(outcome);
    this.#parts.parentHolds.recordReported(outcome.sweeps ?? []);
    this.#hasSweepReports ||= outcome.sweeps !== undefined;
    if (outcome.wakeAtMs !== undefined) this.#parts.promotions.schedule(outcome.wakeAtMs);
    for (const key of outcome.releasedKeys) this.#parts.backlog.checkHead(key);
    for (const task of outcome.promoted) {
      // The leader has not seen the submission of an alert.
      if (task.deadlineAtMs > 0) this.#parts.deadlines.track(task.deadlineAtMs, outcome.index);
      if (speculativeState.isTakenSince(task.id, outcome.index)) continue;
      const promoted = pendingFromRedis(task);
      if (promoted.place !== undefined) this.#prepareListed(promoted);
      pending.add(promoted, outcome.index);
    }
    for (const { id } of outcome.duplicates) {
      const sequence = pending.get(id)?.sequence ?? 0;
      if (sequence >= taskSequence(outcome.index, 0)) pending.remove(id);
      // Only Redis can detect that another task holds the key, so such a duplicate is expected.
      const definition = definitions.get(id);
      if (definition !== undefined && mayMatchExisting(definition)) continue;
      logger.warn({ taskId: id, index: outcome.index }, "a known task was submitted again");
    }
    for (const { id, reason } of outcome.contradictions) {
      logger.error({ taskId: id, index: outcome.index, reason }, "Redis contradicts the log");
    }
  }
}
