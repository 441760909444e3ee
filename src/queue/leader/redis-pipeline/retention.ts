// Keeps finished tasks within their age, count and size limits. It checks periodically and proposes removals, a
// limited number per entry. A size limit is converted to a finish time before it is proposed, so applying the
// log never depends on a measurement.
import { repeat, type StopRepeating } from "../../../platform/timers/repeat.js";
import type { QueueControls } from "../../../gen/mesh/v1/queue.js";
import type { ExpireCommand, ExpireRule } from "../../../gen/mesh/v1/command.js";
import { TaskStatus } from "../../../gen/mesh/v1/task.js";
import type { ByteCutoff, Reclaimable, RedisMemory } from "../../redis/memory.js";
import type { RetentionSet } from "../../redis/keys.js";
import type { FinishedTaskSet } from "../../redis/reader.js";
import type { EntryProposer } from "../scheduler/entry-proposer.js";
import type { MemoryMonitor } from "./memory-monitor.js";
import { RetentionOverrides } from "./retention-overrides.js";

/** Interval between checks. A task may outlive its limit by this much. */
const CHECK_INTERVAL_MS = 1_000;
/** An entry of this size takes a few milliseconds of Redis time. */
const MAX_EXPIRED_PER_ENTRY = 1_000;
/** Limits the load that measuring sizes puts on Redis: 10,000 tasks per second on average. */
const TASKS_MEASURED_PER_MS = 10;

/** The default size limit if Redis has no maxmemory. */
const DEFAULT_MAX_BYTES = 1_073_741_824;
/** If maxmemory is set: the share of it that each status may retain once Redis has used a given share. */
const PRESSURE_LEVELS = [
  { usedShare: 0.95, retainedShare: 0.05 },
  { usedShare: 0.8, retainedShare: 0.25 },
] as const;
/** Clients need a chance to read the newest results, however full Redis is. */
const MIN_DEFAULT_BYTES = 1_048_576;
/**
 * Under memory pressure, the event stream retains this share of maxmemory, assuming full records of 128 IDs.
 */
const EVENTS_SHARE = 0.05;
const EVENT_RECORD_BYTES = 4_096;
const MIN_EVENT_RECORDS = 100;

const FINISHED_STATUSES = [TaskStatus.COMPLETED, TaskStatus.DEAD, TaskStatus.CANCELLED] as const;

export interface RetentionLimits {
  readonly maxAgeMs: number;
  readonly maxCount: number;
  /** For the default, see `byteLimit`. */
  readonly maxBytes?: number | undefined;
}

export interface RetentionSettings {
  readonly completed: RetentionLimits;
  readonly dead: RetentionLimits;
  readonly cancelled: RetentionLimits;
}

export interface RetentionReader {
  /** Runs `read`. Rejects if Redis does not reflect the log up to `index`. */
  readAtIndex<T>(index: number, read: () => Promise<T>): Promise<T>;
  /** Rejects while Redis is unavailable. */
  finishedSets(queues: readonly string[]): Promise<readonly FinishedTaskSet[]>;
  byteCutoff(status: TaskStatus, maxBytes: number, set: RetentionSet): Promise<ByteCutoff>;
  reclaimable(nowMs: number): Promise<Reclaimable>;
}

export interface RetentionParts {
  readonly settings: RetentionSettings;
  readonly now: () => number;
  readonly reader: RetentionReader;
  readonly memory: Pick<MemoryMonitor, "latest">;
  readonly proposer: Pick<EntryProposer, "expire">;
  /** Default: no queue has its own retention settings. */
  readonly queues?: { all(): Iterable<QueueControls> };
}

/** The size limit of the finished tasks with one status, either with or without their own age limit. */
interface SizeLimit {
  readonly status: TaskStatus;
  readonly ownAge: boolean;
  /** Tasks with a lower score exceed the limit. */
  cutoffMs?: number | undefined;
  /** The applied index and the limit of the last measurement. */
  measured?: { readonly index: number; readonly maxBytes: number } | undefined;
}

/** A limit that removes dead letters before their age does. */
export interface DeadLetterEviction {
  readonly setting: "maxCount" | "maxBytes";
  readonly limit: number;
  readonly count: number;
  /** When it was last found to be reached. */
  readonly atMs: number;
}

export class Retention {
  eviction: DeadLetterEviction | undefined;
  readonly #parts: RetentionParts;
  #stopChecking: StopRepeating | undefined;
  /** Index of the removal that Redis has not applied yet. */
  #proposedIndex = 0;
  #redisIndex = 0;
  /** No removal is due before this time, unless Redis applies more entries. */
  #idleUntilMs = 0;
  #checkedIndex = -1;
  readonly #sizeLimits = [false, true].flatMap((ownAge) =>
    FINISHED_STATUSES.map((status): SizeLimit => ({ status, ownAge })),
  );
  readonly #overrides: RetentionOverrides;
  /** Infinity while a measurement is in flight. */
  #nextMeasurementMs = 0;
  #isChecking = false;
  #stopped = false;

  constructor(parts: RetentionParts) {
    this.#parts = parts;
    this.#overrides = new RetentionOverrides(() => parts.queues?.all() ?? []);
  }

  start(): void {
    this.#stopChecking = repeat(() => {
      this.#overrides.tick(this.#parts.now(), this.#redisIndex);
      void this.#measure();
      void this.#check();
    }, CHECK_INTERVAL_MS);
  }

  stop(): void {
    this.#stopped = true;
    this.#stopChecking?.();
  }

  /** Records that Redis has applied the log up to `index`. If that includes a removal, checks for more. */
  redisReached(index: number): void {
    this.#redisIndex = index;
    if (this.#proposedIndex === 0 || index < this.#proposedIndex) return;
    this.#proposedIndex = 0;
    void this.#check();
  }

  /** Runs alongside `#check`, so that a long scan does not delay removal by age and count. */
  async #measure(): Promise<void> {
    const { now } = this.#parts;
    if (now() < this.#nextMeasurementMs) return;
    this.#nextMeasurementMs = Infinity;
    let tasksMeasured = 0;
    try {
      for (const limit of this.#sizeLimits) tasksMeasured += await this.#measureSet(limit);
    } catch {
      // Redis is unavailable; the next tick tries again.
    }
    this.#nextMeasurementMs = now() + tasksMeasured / TASKS_MEASURED_PER_MS;
    if (this.#sizeLimits.some(({ cutoffMs }) => cutoffMs !== undefined)) await this.#check();
  }

  /** Updates the cutoff of a set and returns the number of tasks measured. */
  async #measureSet(limit: SizeLimit): Promise<number> {
    const { status, ownAge, measured: lastMeasurement } = limit;
    if (ownAge && !this.#overrides.hasOwnAges) return 0;
    const { reader, memory, settings } = this.#parts;
    const index = this.#redisIndex;
    const maxBytes = byteLimit(status, settings, memory.latest);
    if (lastMeasurement?.index === index && lastMeasurement.maxBytes === maxBytes) return 0;
    limit.cutoffMs = undefined;
    limit.measured = undefined;
    // Usually all of the data in Redis fits within the limit.
    if (this.#stopped || (memory.latest?.usedBytes ?? Infinity) <= maxBytes) return 0;
    const cutoff = await reader.readAtIndex(index, () =>
      reader.byteCutoff(status, maxBytes, { ownAge }),
    );
    limit.measured = { index, maxBytes };
    limit.cutoffMs = cutoff.endedBeforeMs;
    if (cutoff.endedBeforeMs !== undefined) this.#idleUntilMs = 0;
    return cutoff.tasksMeasured;
  }

  #cutoffsMs(hasOwnAge: boolean): Map<TaskStatus, number> {
    const limits = this.#sizeLimits.filter(({ ownAge }) => ownAge === hasOwnAge);
    return new Map(limits.map(({ status, cutoffMs = -Infinity }) => [status, cutoffMs]));
  }

  async #check(): Promise<void> {
    if (this.#isChecking || this.#stopped || this.#proposedIndex > 0) return;
    const redisIndex = this.#redisIndex;
    const isIdle = redisIndex === this.#checkedIndex && this.#parts.now() < this.#idleUntilMs;
    if (isIdle && retainedShare(this.#parts.memory.latest) === undefined) return;
    this.#isChecking = true;
    try {
      const { reader, proposer, settings } = this.#parts;
      const overrides = this.#overrides;
      const reclaim = await this.#planReclaim();
      const sets = await reader.readAtIndex(redisIndex, () =>
        reader.finishedSets(overrides.queuesWithCountLimit()),
      );
      const finishedSets = sets.filter(
        ({ ownAge, queue }) => ownAge !== true && queue === undefined,
      );
      this.#noteEviction(sets);
      const ownCutoffsMs = this.#cutoffsMs(true);
      const overridePlan = overrides.planRemovals(sets, (status) => ({
        maxCount: limitsOf(status, settings)?.maxCount ?? 0,
        cutoffMs: ownCutoffsMs.get(status) ?? -Infinity,
      }));
      const rules = [
        ...rulesFor(finishedSets, settings, this.#parts.now(), this.#cutoffsMs(false)),
        ...overridePlan.rules,
      ];
      if (rules.length === 0 && reclaim === undefined) {
        this.#checkedIndex = redisIndex;
        this.#idleUntilMs = Math.min(nextExpiryMs(finishedSets, settings), overridePlan.nextDueMs);
        return;
      }
      if (this.#hasStopped()) return;
      const value = { rules, limit: MAX_EXPIRED_PER_ENTRY, ...reclaim };
      const index = await proposer.expire(value);
      if (index > this.#redisIndex) this.#proposedIndex = index;
    } catch {
      // Redis is unavailable or the leader is closing. This leader or the next one will check again.
      this.#overrides.resetSamples();
    } finally {
      this.#isChecking = false;
    }
  }

  /** A set that has reached its count stays there, so the next leader finds it too. */
  #noteEviction(sets: readonly FinishedTaskSet[]): void {
    const { maxCount, maxBytes = 0 } = this.#parts.settings.dead;
    const dead = sets.filter(
      ({ status, queue }) => status === TaskStatus.DEAD && queue === undefined,
    );
    const found = {
      count: Math.max(0, ...dead.map(({ count }) => count)),
      atMs: this.#parts.now(),
    };
    if (
      this.#sizeLimits.some((one) => one.status === TaskStatus.DEAD && one.cutoffMs !== undefined)
    )
      this.eviction = { ...found, setting: "maxBytes", limit: maxBytes };
    else if (found.count >= Math.max(1, maxCount))
      this.eviction = { ...found, setting: "maxCount", limit: maxCount };
    else if (found.count === 0 || this.eviction?.setting === "maxCount") this.eviction = undefined;
  }

  /**
   * Expired idempotency keys and old events are normally displaced by new ones. A full Redis gets no
   * new tasks, so they have to be removed explicitly. Undefined if there is nothing to remove.
   */
  async #planReclaim(): Promise<Pick<ExpireCommand, "keyLimit" | "maxEventRecords"> | undefined> {
    const { reader, memory, now } = this.#parts;
    const { latest } = memory;
    if (latest === undefined || retainedShare(latest) === undefined) return undefined;
    const { hasExpiredKeys, eventRecords } = await reader.reclaimable(now());
    const recordsThatFit = Math.floor((EVENTS_SHARE * latest.maxBytes) / EVENT_RECORD_BYTES);
    const maxEventRecords = Math.max(MIN_EVENT_RECORDS, recordsThatFit);
    // Trim only above twice the limit, so that each new event does not cause another log entry.
    if (!hasExpiredKeys && eventRecords <= 2 * maxEventRecords) return undefined;
    return { keyLimit: MAX_EXPIRED_PER_ENTRY, maxEventRecords };
  }

  /** Call after each await, because the leader may have closed in the meantime. */
  #hasStopped(): boolean {
    return this.#stopped;
  }
}

/** The size limit for a status. Dead letters are unfinished work, so they have no limit by default. */
export function byteLimit(
  status: TaskStatus,
  settings: RetentionSettings,
  memory: RedisMemory | undefined,
): number {
  const configured = limitsOf(status, settings)?.maxBytes;
  if (configured !== undefined) return configured;
  if (status === TaskStatus.DEAD || memory === undefined) return Infinity;
  if (memory.maxBytes === Infinity) return DEFAULT_MAX_BYTES;
  const share = retainedShare(memory);
  if (share === undefined) return Infinity;
  return Math.max(MIN_DEFAULT_BYTES, Math.floor(share * memory.maxBytes));
}

/** Undefined unless Redis is near its maxmemory. */
function retainedShare(memory: RedisMemory | undefined): number | undefined {
  if (memory === undefined) return undefined;
  return PRESSURE_LEVELS.find(({ usedShare }) => memory.usedBytes >= usedShare * memory.maxBytes)
    ?.retainedShare;
}

/** Returns a removal rule for each status that exceeds its limits. */
function rulesFor(
  finishedSets: readonly FinishedTaskSet[],
  settings: RetentionSettings,
  nowMs: number,
  cutoffsMs: ReadonlyMap<TaskStatus, number>,
): ExpireRule[] {
  return finishedSets.flatMap(({ status, count, oldestMs }) => {
    const statusLimits = limitsOf(status, settings);
    if (statusLimits === undefined || oldestMs === undefined) return [];
    const endedBeforeMs = Math.max(
      nowMs - statusLimits.maxAgeMs,
      cutoffsMs.get(status) ?? -Infinity,
    );
    if (oldestMs >= endedBeforeMs && count <= statusLimits.maxCount) return [];
    return [{ status, endedBeforeMs, maxCount: statusLimits.maxCount }];
  });
}

/** The time at which the first finished task exceeds its age limit. */
function nextExpiryMs(
  finishedSets: readonly FinishedTaskSet[],
  settings: RetentionSettings,
): number {
  return Math.min(
    ...finishedSets.map(({ status, oldestMs = Infinity }) => {
      return oldestMs + (limitsOf(status, settings)?.maxAgeMs ?? Infinity);
    }),
  );
}

function limitsOf(status: TaskStatus, settings: RetentionSettings): RetentionLimits | undefined {
  switch (status) {
    case TaskStatus.COMPLETED:
      return settings.completed;
    case TaskStatus.DEAD:
      return settings.dead;
    case TaskStatus.CANCELLED:
      return settings.cancelled;
    default:
      return undefined;
  }
}
