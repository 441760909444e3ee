// BullMQ's queue-wide settings and its rules for finished jobs, as limits of the mesh's queue.
import type { JobsOptions } from "bullmq";
import { SUBMISSION_LIMITS } from "../../contract/input/request-limits.js";
import { type QueueControls, QueueLimits, type QueueRetention } from "../../gen/mesh/v1/queue.js";
import type { TaskRetention } from "../../gen/mesh/v1/task.js";
import { requirePresent } from "../../rpc/calls/responses.js";
import { monotonicMs } from "../../worker/attempts/real-time.js";
import { unsupported } from "./errors.js";
import type { Session } from "./session.js";

export type KeepOptions = Pick<JobsOptions, "removeOnComplete" | "removeOnFail">;
type Meta = Record<string, string>;

const NO_LIMITS = QueueLimits.decode(new Uint8Array());
/** How long a producer relies on the retention that it has read. */
const RETENTION_CACHE_MS = 30_000;
/** Every `Queue` writes these when it is created. They have no meaning for the mesh. */
const LOCAL_FIELDS = new Set(["version", "opts.maxLenEvents"]);
const LIMIT_FIELDS = new Set(["concurrency", "max", "duration"]);

interface KeepRule {
  readonly count?: number | undefined;
  readonly ageMs?: number | undefined;
}

function keepRuleOf(option: KeepOptions["removeOnComplete"]): KeepRule {
  if (option === true) return { count: 0 };
  const { count, age }: { count?: number; age?: number } =
    typeof option === "number" ? { count: option } : option || {};
  return {
    count: count === undefined || count < 0 ? undefined : Math.min(count, 100_000_000),
    ageMs: age === undefined ? undefined : Math.min(age * 1_000, SUBMISSION_LIMITS.aheadMs),
  };
}

export function removesImmediately(option: KeepOptions["removeOnComplete"]): boolean {
  return keepRuleOf(option).count === 0;
}

export class QueueSettings {
  readonly #session: Session;
  readonly #name: string;
  readonly #localMeta: Meta = {};
  #retention: Promise<QueueRetention> | undefined;
  #retentionAtMs = 0;
  /** The lowest retention counts that the jobs of this process have requested. */
  #retentionCounts: QueueRetention = {};

  constructor(session: Session, meshQueue: string) {
    this.#session = session;
    this.#name = meshQueue;
  }

  async meta(): Promise<Meta> {
    const { paused, limits: { concurrency, rate } = NO_LIMITS } = await this.#controls();
    return {
      ...this.#localMeta,
      ...(paused && { paused: "1" }),
      ...(concurrency > 0 && { concurrency: String(concurrency) }),
      ...(rate && { max: String(rate.count), duration: String(rate.perMs) }),
    };
  }

  /** An undefined value removes its field. */
  async setMeta(values: Readonly<Record<string, string | number | undefined>>): Promise<void> {
    const changes: Record<string, number> = {};
    for (const [field, value] of Object.entries(values)) {
      if (LOCAL_FIELDS.has(field)) this.#localMeta[field] = String(value);
      else if (LIMIT_FIELDS.has(field)) changes[field] = Number(value ?? 0);
      else throw unsupported(`the queue field ${field}`, "store it in your own database");
    }
    if (Object.keys(changes).length === 0) return;
    const { limits: oldLimits = NO_LIMITS } = await this.#controls();
    const { concurrency = oldLimits.concurrency, max, duration = 0 } = changes;
    const rate = max === undefined ? oldLimits.rate : { count: max, perMs: duration, burst: 0 };
    await this.#setLimits({
      concurrency,
      rate: max === 0 ? undefined : rate,
      weight: oldLimits.weight,
    });
  }

  async setPaused(isPaused: boolean): Promise<void> {
    await this.#session.change(isPaused ? "pauseQueue" : "resumeQueue", { name: this.#name });
  }

  async reset(): Promise<void> {
    this.#retentionCounts = {};
    this.#retention = undefined;
    await this.#setLimits({ ...NO_LIMITS, retention: {} });
    await this.#setLimits(NO_LIMITS);
    await this.setPaused(false);
  }

  /**
   * Applies the retention counts that these jobs request, and returns the queue's retention. As in BullMQ, a
   * count applies to the whole queue, so the lowest one wins.
   */
  retentionFor(jobs: readonly KeepOptions[]): Promise<QueueRetention> {
    const before = this.#retentionCounts;
    for (const { removeOnComplete, removeOnFail } of jobs) {
      this.#lowerCount("completedCount", keepRuleOf(removeOnComplete).count);
      this.#lowerCount("deadCount", keepRuleOf(removeOnFail).count);
    }
    const isCurrent =
      before === this.#retentionCounts && monotonicMs() - this.#retentionAtMs < RETENTION_CACHE_MS;
    return (isCurrent && this.#retention) || this.#ensureRetention(this.#retentionCounts);
  }

  /** A worker's rules apply to the jobs that are added afterwards. */
  async applyWorkerRules({ removeOnComplete, removeOnFail }: KeepOptions): Promise<void> {
    const [completed, dead] = [keepRuleOf(removeOnComplete), keepRuleOf(removeOnFail)];
    const rules = Object.entries({
      completedCount: completed.count,
      completedMs: completed.ageMs,
      deadCount: dead.count,
      deadMs: dead.ageMs,
    }).filter(([, value]) => value !== undefined);
    if (rules.length > 0)
      await this.#ensureRetention({ ...Object.fromEntries(rules), ...this.#retentionCounts });
  }

  #lowerCount(field: "completedCount" | "deadCount", count: number | undefined): void {
    if (count !== undefined && count > 0 && count < (this.#retentionCounts[field] ?? Infinity))
      this.#retentionCounts = { ...this.#retentionCounts, [field]: count };
  }

  #ensureRetention(requested: QueueRetention): Promise<QueueRetention> {
    const update = async (): Promise<QueueRetention> => {
      const current = (await this.#controls()).limits?.retention ?? {};
      const fields = Object.keys(requested) as (keyof QueueRetention)[];
      if (fields.every((field) => current[field] === requested[field])) return current;
      const retention = { ...current, ...requested };
      await this.#setLimits({ ...NO_LIMITS, retention });
      return retention;
    };
    const retention = (this.#retention ?? Promise.resolve()).then(update, update);
    retention.catch(() => (this.#retentionAtMs = -Infinity));
    this.#retentionAtMs = monotonicMs();
    return (this.#retention = retention);
  }

  async #controls(): Promise<QueueControls> {
    return requirePresent((await this.#session.getQueue(this.#name, false)).controls);
  }

  async #setLimits(limits: QueueLimits): Promise<void> {
    await this.#session.change("limitQueue", { name: this.#name, limits });
  }
}

/** BullMQ keeps a finished job until it is removed, so the mesh's default ages do not apply. */
export function taskRetentionOf(
  options: KeepOptions,
  queueRetention: QueueRetention,
): TaskRetention {
  const ageOf = (keep: KeepRule, queueAgeMs: number | undefined): number =>
    keep.count === 0 ? 0 : Math.ceil(keep.ageMs ?? queueAgeMs ?? SUBMISSION_LIMITS.aheadMs);
  return {
    completedMs: ageOf(keepRuleOf(options.removeOnComplete), queueRetention.completedMs),
    deadMs: ageOf(keepRuleOf(options.removeOnFail), queueRetention.deadMs),
  };
}
