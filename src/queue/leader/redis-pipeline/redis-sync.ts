// Applies every committed entry to Redis, in order, while this node leads. A Redis that was down, restarted or
// lost writes catches up from the log. A deposed leader is harmless, because it can write only committed
// entries, and each applies once. If Redis rejects a call, is partially updated or contradicts the log, it is
// restored from a snapshot before it is trusted.
import type { ApplyOutcome } from "../../redis/apply/apply-outcome.js";
import {
  AppliedIndexMismatch,
  RedisRefused,
  RedisUnavailable,
  RestoreInterrupted,
  ForeignMeshData,
  UnsupportedLayout,
} from "../../redis/errors.js";
import type { RedisScrubber } from "../../redis/scrubber.js";
import type { CommittedEntry } from "../../state/committed-entry.js";
import { DeferralTimer } from "../../state/deferral.js";
import { FailingEntry } from "./failing-entry.js";
import {
  NO_SNAPSHOT,
  ReplayProgress,
  type SizedLog,
  type SnapshotExtent,
} from "./replay-progress.js";

/** Maximum entries read from the log at a time. */
const MAX_ENTRIES_PER_READ = 256;
/** A replay reads enough for several script calls, so that they overlap. */
const MAX_ENTRIES_PER_REPLAY_READ = 4_096;
/** A Redis that is found further behind than this needs a noticeable time, so its progress is reported. */
const MIN_REPLAY_BYTES = 8 * 1024 * 1024;
/** Each report adds up the sizes of the remaining entries. */
const PROGRESS_INTERVAL_MS = 500;
/** Delay before retrying Redis, unless it reconnects sooner. */
const RETRY_AFTER_MS = 250;
/** While idle, check this often that Redis has not lost data. */
const IDLE_POLL_MS = 1_000;
/** One page of Redis is checked for damage this often. It is below the poll interval, so no poll skips it. */
const SCRUB_INTERVAL_MS = 900;

const DATA_LOST = "Redis lost its data";

/** The committed part of the log, as applied by this node's state machine. */
export interface CommittedLog extends SizedLog {
  /** Oldest entry that can still be read. */
  firstIndex(): number;
  /** Reads up to `maxEntries` entries starting at `from`. Returns at least one if any exist. */
  read(from: number, maxEntries: number): readonly CommittedEntry[];
}

export interface Applier {
  readonly scrubber?: Pick<RedisScrubber, "step"> | undefined;
  /** Negative if Redis is partially updated and must be restored. */
  appliedIndex(): Promise<number>;
  /** Returns whether Redis had the format of an earlier release. */
  readonly convert?: ((beforeStep: () => void) => Promise<boolean>) | undefined;
  /** Checks permissions. Rejects with RedisRefused if Redis denies a command that a script needs. */
  checkPermissions(): Promise<void>;
  apply(entries: readonly CommittedEntry[]): Promise<readonly ApplyOutcome[]>;
}

/** Loads this node's newest snapshot into a Redis that is too far behind for the log. */
export interface SnapshotRestorer {
  newest(): SnapshotExtent;
  /**
   * @param found the applied index found in Redis, negative after an unfinished script or restore
   * @param onProgress called with the share of the snapshot that is loaded, from 0 to 1
   * @throws RestoreInterrupted if Redis changed in the meantime, RedisUnavailable, RedisRefused
   */
  restore(
    found: number,
    signal: AbortSignal,
    onProgress?: (fraction: number) => void,
  ): Promise<void>;
}

export type SyncState =
  | { readonly kind: "in-sync" }
  | { readonly kind: "waiting"; readonly reason: string }
  /** Redis is ahead of the log, rejects calls, or is too far behind to be restored. */
  | { readonly kind: "stuck"; readonly reason: string };

export interface RedisSyncEvents {
  /**
   * Called when Redis has applied the log up to `redisIndex`. The next batch waits for it.
   *
   * @returns false if a Redis read failed, which is retried soon
   */
  onProgress(redisIndex: number, outcomes: readonly ApplyOutcome[]): Promise<boolean>;
  onState(state: SyncState): void;
}

export class RedisSync {
  readonly #log: CommittedLog;
  readonly #applier: Applier;
  readonly #events: RedisSyncEvents;
  readonly #snapshots: SnapshotRestorer | undefined;
  readonly #detector = new DivergenceDetector();
  readonly #failingEntry = new FailingEntry();
  #redisIndex: number | undefined;
  #isReadRequested = false;
  /** Whether Redis was marked as invalid, and has not passed a full scrub since. */
  #isSuspect = false;
  /** Whether Redis has had an applied index since the last restore. */
  #hadData = false;
  /** Set from the start of a rebuild or a long replay until Redis is in sync. */
  #replay: ReplayProgress | undefined;
  #nextProgressMs = 0;
  #nextScrubMs = performance.now() + SCRUB_INTERVAL_MS;
  /** Entries from this index onward are not applied until the timer fires or something else wakes the loop. */
  #deferredIndex: number | undefined;
  readonly #deferralTimer = new DeferralTimer(() => this.wake());
  #wake: (() => void) | undefined;
  #endRetryDelay: (() => void) | undefined;
  #loop: Promise<void> | undefined;
  readonly #stopping = new AbortController();

  constructor(
    log: CommittedLog,
    applier: Applier,
    events: RedisSyncEvents,
    snapshots?: SnapshotRestorer,
  ) {
    this.#log = log;
    this.#applier = applier;
    this.#events = events;
    this.#snapshots = snapshots;
  }

  start(): void {
    this.#loop ??= this.#run();
  }

  /** Resolves once the call in flight has finished. */
  async stop(): Promise<void> {
    this.#stopping.abort();
    this.wake();
    this.retryNow();
    await this.#loop;
  }

  /** Signals that there may be more to apply. It does not shorten a retry delay. See `retryNow`. */
  wake(): void {
    this.#deferralTimer.stop();
    this.#deferredIndex = undefined;
    this.#wake?.();
  }

  /** Briefly delays the newest entry, so that it can share a script call with the entries that follow. */
  defer(delayMs: number): void {
    this.#deferredIndex ??= this.#log.appliedIndex();
    this.#deferralTimer.fireWithin(delayMs);
  }

  /** Calls `onProgress` even if there is nothing to apply. */
  requestRead(): void {
    this.#isReadRequested = true;
    this.wake();
  }

  /** Ends the retry delay because Redis may be available again. */
  retryNow(): void {
    this.#endRetryDelay?.();
  }

  async #run(): Promise<void> {
    while (!this.#stopping.signal.aborted) {
      try {
        await this.#step();
      } catch (error) {
        await this.#recover(error).catch((unexpected: unknown) =>
          this.#reportUnexpected(unexpected),
        );
      }
    }
  }

  async #step(): Promise<void> {
    const found = this.#redisIndex ?? (await this.#applier.appliedIndex());
    const next = found + 1;
    const last = this.#log.appliedIndex();
    if (found < 0 || this.#detector.divergence !== undefined) return this.#restore(found);
    // Eviction can take the applied index and leave other keys, which a plain replay would mistake for duplicates.
    if (found === 0 && this.#hadData && this.#applier.scrubber !== undefined)
      return this.#restore(found);
    this.#hadData ||= found > 0;
    if (next > last + 1) {
      return this.#retryLater("stuck", `Redis reflects entry ${found}, the log ends at ${last}`);
    }
    if (next < this.#log.firstIndex()) return this.#restore(found);
    // A snapshot writes each task once, and the entries that it covers may do so many times.
    if (found === 0 && this.#newestSnapshot().index > 0) return this.#restore(found);
    if (this.#redisIndex === undefined && (await this.#convert())) return;
    const isScrubDue = this.#replay === undefined && performance.now() >= this.#nextScrubMs;
    if (isScrubDue && this.#applier.scrubber !== undefined)
      return this.#scrub(this.#applier.scrubber, found);
    if (this.#redisIndex === undefined) {
      this.#redisIndex = found;
      return this.#reportProgress("read", []);
    }
    if (next > last || next >= (this.#deferredIndex ?? Infinity))
      return this.#isReadRequested ? this.#reportProgress("read", []) : this.#pollWhileIdle(found);
    const maxEntries = Math.min(
      this.#replay === undefined ? MAX_ENTRIES_PER_READ : MAX_ENTRIES_PER_REPLAY_READ,
      this.#failingEntry.maxEntriesFrom(next),
    );
    if (maxEntries === 0) {
      this.#replay = undefined;
      return this.#retryLater("stuck", `entry ${next} fails`);
    }
    const entries = this.#log.read(next, maxEntries);
    const lastIndex = entries.at(-1)?.index ?? found;
    const outcomes = await this.#apply(entries, lastIndex);
    if (this.#snapshots !== undefined && this.#detector.isContradicted(outcomes)) {
      this.#redisIndex = undefined;
      return;
    }
    this.#redisIndex = lastIndex;
    this.#hadData = true;
    if (!this.#isSuspect) this.#detector.recordApplied(lastIndex);
    await this.#reportProgress("written", outcomes);
  }

  #convert(): Promise<boolean> | undefined {
    return this.#applier.convert?.(() => {
      this.#stopping.signal.throwIfAborted();
      this.#setState({ kind: "waiting", reason: "converting the data of an earlier release" });
    });
  }

  /** Only a clean pass resets the backoff, because a Redis that evicts keys is damaged again by every rebuild. */
  async #scrub(scrubber: Pick<RedisScrubber, "step">, index: number): Promise<void> {
    const { damage, isPassOver } = await scrubber.step().finally(() => {
      this.#nextScrubMs = performance.now() + SCRUB_INTERVAL_MS;
    });
    if (damage[0] !== undefined) {
      this.#detector.recordDamage(damage[0]);
      this.#redisIndex = undefined;
    } else if (isPassOver) {
      this.#isSuspect &&= !this.#detector.recordApplied(index);
    }
  }

  async #apply(
    entries: readonly CommittedEntry[],
    lastIndex: number,
  ): Promise<readonly ApplyOutcome[]> {
    try {
      return await this.#applier.apply(entries);
    } catch (error) {
      if (error instanceof RedisRefused && this.#snapshots !== undefined) {
        this.#detector.recordRejection(error, lastIndex);
        if (this.#detector.divergence !== undefined)
          this.#failingEntry.recordRejection(entries, error);
        // The permission check throws an error that lists every denied command.
        if (error.code === "NOPERM") await this.#applier.checkPermissions();
      }
      throw error;
    }
  }

  /** Restores a Redis that was wiped, is behind the start of the log, is partially updated or has diverged. */
  async #restore(found: number): Promise<void> {
    if (this.#snapshots === undefined) {
      return this.#retryLater("stuck", `Redis reflects entry ${found}, the log begins past it`);
    }
    this.#isSuspect ||= found < 0 && this.#applier.scrubber !== undefined;
    // A failing entry has its own delay, during which Redis should be whole.
    const backoffMs = this.#failingEntry.reason === undefined ? this.#detector.backoffMs : 0;
    const snapshot = this.#snapshots.newest();
    const replay = new ReplayProgress(this.#log, {
      kind: "rebuild",
      cause: this.#causeOfRestore(found),
      snapshot,
      afterIndex: snapshot.index,
    });
    this.#replay = replay;
    this.#setState({ kind: "waiting", reason: replay.describeLoad(0, performance.now()) });
    // Check permissions first. Otherwise every restore would fail partway through.
    await this.#applier.checkPermissions();
    this.#detector.recordRestoreStart(this.#log.appliedIndex());
    if (backoffMs > 0) await this.#waitForRetry(backoffMs);
    if (this.#stopping.signal.aborted) return;
    this.#redisIndex = undefined;
    // The marker may have been evicted during the backoff, which must not cost another one.
    const isEmptied = backoffMs > 0 && (await this.#applier.appliedIndex()) === 0;
    await this.#snapshots.restore(isEmptied ? 0 : found, this.#stopping.signal, (fraction) =>
      this.#showProgress((nowMs) => replay.describeLoad(fraction, nowMs)),
    );
    this.#hadData = false;
    this.#detector.recordRestoreEnd();
  }

  #causeOfRestore(found: number): string {
    if (this.#detector.divergence !== undefined) return this.#detector.divergence;
    if (found > 0) return `Redis was at entry ${found}, before the log's first`;
    if (found === 0) return DATA_LOST;
    // An interrupted restore leaves the same marker as damage does.
    return this.#replay?.cause ?? "Redis was partially updated or damaged";
  }

  #newestSnapshot(): SnapshotExtent {
    return this.#snapshots?.newest() ?? NO_SNAPSHOT;
  }

  /** Starts to report progress if Redis is far behind, for example in a rebuild that another leader began. */
  #detectReplay(index: number): void {
    const last = this.#log.appliedIndex();
    if (this.#log.sizeBytes(index + 1, last + 1) < MIN_REPLAY_BYTES) return;
    const replay = new ReplayProgress(this.#log, {
      kind: index === 0 ? "rebuild" : "catch-up",
      cause: index === 0 ? DATA_LOST : `Redis was at entry ${index} of ${last}`,
      snapshot: this.#newestSnapshot(),
      afterIndex: index,
    });
    this.#replay = replay;
    this.#setState({ kind: "waiting", reason: replay.describeReplay(index, performance.now()) });
  }

  #showProgress(describe: (nowMs: number) => string): void {
    const nowMs = performance.now();
    if (nowMs < this.#nextProgressMs) return;
    this.#nextProgressMs = nowMs + PROGRESS_INTERVAL_MS;
    this.#setState({ kind: "waiting", reason: describe(nowMs) });
  }

  async #reportProgress(
    cause: "read" | "written",
    outcomes: readonly ApplyOutcome[],
  ): Promise<void> {
    this.#isReadRequested = false;
    const index = this.#redisIndex ?? 0;
    this.#failingEntry.recordApplied(index);
    if (cause === "read" && this.#replay === undefined) this.#detectReplay(index);
    const replay = this.#replay;
    // A readable Redis may still reject writes, and a writable one may be far behind. A few large entries can
    // hold much of the queue, so a replay must also reach its target.
    const maxLagEntries = cause === "read" ? 0 : MAX_ENTRIES_PER_READ;
    if (index >= Math.max(this.#log.appliedIndex() - maxLagEntries, replay?.targetIndex ?? 0)) {
      this.#replay = undefined;
      this.#setState({ kind: "in-sync" });
    } else if (cause === "written" && replay !== undefined) {
      this.#showProgress((nowMs) => replay.describeReplay(index, nowMs));
    }
    if (await this.#events.onProgress(index, outcomes)) return;
    await this.#retryLater(
      "waiting",
      "Redis failed or lost data during a read; if this persists, check that it does not evict keys",
    );
  }

  #setState(state: SyncState): void {
    const { reason } = this.#failingEntry;
    this.#events.onState(reason === undefined ? state : { kind: "stuck", reason });
  }

  async #recover(error: unknown): Promise<void> {
    if (error instanceof AppliedIndexMismatch) {
      // Writes were lost or arrived late. Either way, outcomes may have been missed.
      this.#setState({ kind: "waiting", reason: error.message });
      this.#redisIndex = error.applied < 0 ? undefined : error.applied;
      if (error.applied >= 0) return this.#reportProgress("read", error.outcomes);
      await this.#events.onProgress(0, error.outcomes);
      return;
    }
    if (error instanceof RedisRefused) return this.#retryLater("stuck", error.message);
    if (error instanceof RestoreInterrupted) return this.#retryLater("waiting", error.message);
    if (!(error instanceof RedisUnavailable)) return this.#reportUnexpected(error);
    if (error.outcomes.length > 0) {
      await this.#events.onProgress(this.#redisIndex ?? 0, error.outcomes);
    }
    // The last batch may have been applied anyway, so read the applied index before resending.
    await this.#retryLater("waiting", error.message);
  }

  /** Reports an unexpected error and retries. It is not thrown, because nothing awaits the loop. */
  #reportUnexpected(error: unknown): Promise<void> {
    if (this.#stopping.signal.aborted) return Promise.resolve();
    const text = error instanceof Error ? `${error.name}: ${error.message}` : String(error);
    return this.#retryLater("stuck", `bringing Redis up to date failed: ${text}`);
  }

  /** Reports the problem and waits. The next step reads the applied index again. */
  #retryLater(kind: "waiting" | "stuck", reason: string): Promise<void> {
    this.#redisIndex = undefined;
    this.#setState({ kind, reason });
    return this.#waitForRetry();
  }

  /** Polls Redis while idle. Without writes, nothing else would reveal that it was wiped. */
  async #pollWhileIdle(expected: number): Promise<void> {
    if ((await this.#waitForWork()) === "woken") return;
    const applied = await this.#applier.appliedIndex();
    if (applied === expected) return;
    this.#setState({
      kind: "waiting",
      reason: `Redis has applied entry ${applied}, not ${expected}`,
    });
    this.#redisIndex = undefined;
  }

  #waitForWork(): Promise<"woken" | "idle"> {
    if (this.#stopping.signal.aborted) return Promise.resolve("woken");
    return new Promise((resolve) => {
      const finish = (cause: "woken" | "idle"): void => {
        clearTimeout(timer);
        this.#wake = undefined;
        resolve(cause);
      };
      const timer = setTimeout(() => finish("idle"), IDLE_POLL_MS);
      this.#wake = () => finish("woken");
    });
  }

  #waitForRetry(delayMs = RETRY_AFTER_MS): Promise<void> {
    if (this.#stopping.signal.aborted) return Promise.resolve();
    return new Promise((resolve) => {
      const timer = setTimeout(() => this.retryNow(), delayMs);
      this.#endRetryDelay = () => {
        clearTimeout(timer);
        this.#endRetryDelay = undefined;
        resolve();
      };
    });
  }
}

// Tracks whether Redis can be trusted. A rejected call, or an entry that contradicts its state, shows that
// Redis has diverged from the log and must be restored.

/** Backoff before the second consecutive restore. It doubles with each further one. */
const INITIAL_BACKOFF_MS = 500;
const MAX_BACKOFF_MS = 30_000;

export class DivergenceDetector {
  #divergence: string | undefined;
  /** Contradictions up to this index are ignored. If they survive a restore, they come from the log itself. */
  #lastContradictionIndex = 0;
  /** Restores since Redis last advanced past the entry that required one. */
  #restoreCount = 0;
  #suspectThroughIndex = 0;

  /** Why Redis must be restored, or undefined if it is trusted. */
  get divergence(): string | undefined {
    return this.#divergence;
  }

  /** Backoff before the next restore, so that a recurring problem does not keep Redis busy. */
  get backoffMs(): number {
    if (this.#restoreCount === 0) return 0;
    return Math.min(MAX_BACKOFF_MS, INITIAL_BACKOFF_MS * 2 ** Math.min(this.#restoreCount - 1, 10));
  }

  /**
   * Records a rejected call. A denied command does not imply divergence, because a script that had already written leaves
   * its own marker.
   */
  recordRejection(error: RedisRefused, throughIndex: number): void {
    this.#suspectThroughIndex = Math.max(this.#suspectThroughIndex, throughIndex);
    if (error instanceof ForeignMeshData || error instanceof UnsupportedLayout) return;
    if (error.code === "NOPERM") return;
    this.#divergence = error.message;
  }

  recordDamage(damage: string): void {
    this.#divergence = `Redis has lost data (${damage}); check that its maxmemory-policy is noeviction`;
  }

  /** Returns true if the outcomes show a new contradiction. They must then be discarded, and Redis restored. */
  isContradicted(outcomes: readonly ApplyOutcome[]): boolean {
    const found = outcomes.filter(({ index, contradictions }) => {
      return contradictions.length > 0 && index > this.#lastContradictionIndex;
    });
    const [first] = found;
    if (first === undefined) return false;
    const { id = "", reason = "" } = first.contradictions[0] ?? {};
    this.#divergence = `Redis contradicts entry ${first.index} of the log: task ${id} is ${reason}`;
    this.#lastContradictionIndex = Math.max(...found.map(({ index }) => index));
    this.#suspectThroughIndex = Math.max(this.#suspectThroughIndex, this.#lastContradictionIndex);
    return true;
  }

  /**
   * Records the start of a restore.
   * @param throughIndex the last index of the log
   */
  recordRestoreStart(throughIndex: number): void {
    if (this.#restoreCount === 0)
      this.#suspectThroughIndex = Math.max(this.#suspectThroughIndex, throughIndex);
    this.#restoreCount += 1;
  }

  recordRestoreEnd(): void {
    this.#divergence = undefined;
  }

  /** Records that Redis has applied the log up to `index`. Returns whether the backoff is reset. */
  recordApplied(index: number): boolean {
    if (index >= this.#suspectThroughIndex) this.#restoreCount = 0;
    return this.#restoreCount === 0;
  }
}
