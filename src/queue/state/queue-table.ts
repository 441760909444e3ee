// The settings of named queues. Every node holds the table in memory and changes it only by applying the log,
// so pauses and rate limit state survive a leader change.
import { hasRetention } from "../../contract/resources/queue.js";
import { hasKeyLimits, NO_KEY_LIMITS } from "../../contract/input/concurrency-keys.js";
import type { LimitUse } from "../../gen/mesh/v1/task.js";
import type { Assignment, CommandBatch, ConfigureQueueCommand } from "../../gen/mesh/v1/command.js";
import type {
  ControlTypes,
  QueueControls,
  QueueLimits,
  QueueRecord,
  RateLimit,
} from "../../gen/mesh/v1/queue.js";
import {
  afterRateChange,
  afterStart,
  isEqualRate,
  nextStartMs,
  type RateState,
  UNUSED_RATE,
} from "./gcra.js";
import { KeyRates } from "./key-rates.js";
import { type Allowance, appliesIn, LimitTable } from "./limit-table.js";

/** Beyond this limit, the leader rejects settings for a new queue, and applying them has no effect. */
export const MAX_CONFIGURED_QUEUES = 10_000;
export const DEFAULT_WEIGHT = 1;
export const NO_LIMITS: QueueLimits = { concurrency: 0, rate: undefined, weight: DEFAULT_WEIGHT };

export type StartedTask = Pick<Assignment, "queue" | "type" | "concurrencyKey" | "uses">;

interface Entry {
  readonly controls: QueueControls & { readonly limits: QueueLimits };
  rate: RateState;
}

/** A retention-only change keeps the queue's other limits. */
function isRetentionOnly({ concurrency, rate, weight, perKey, retention }: QueueLimits): boolean {
  const setsOtherLimits =
    concurrency > 0 || weight > 0 || rate !== undefined || perKey !== undefined;
  return retention !== undefined && !setsOtherLimits;
}

/** @param only absent for a change from the configuration, and in entries from before mesh version 9 */
export function mergeLimits(
  before: QueueLimits,
  change: QueueLimits | undefined,
  only: string | undefined,
): QueueLimits {
  if (change === undefined) return before;
  const { perKey, retention, workerWaitMs, ...others } = only
    ?.split(",")
    .reduce((limits, path) => withLimit(limits, change, path), before) ?? {
    ...(isRetentionOnly(change) ? before : change),
    perKey: change.perKey ?? before.perKey,
    retention: change.retention ?? before.retention,
    workerWaitMs: change.workerWaitMs ?? before.workerWaitMs,
  };
  return {
    ...others,
    perKey: hasKeyLimits(perKey) ? perKey : undefined,
    retention: hasRetention(retention) ? retention : undefined,
    workerWaitMs: workerWaitMs || undefined,
  };
}

/** @param path one of `LIMIT_PATHS` */
function withLimit(limits: QueueLimits, change: QueueLimits, path: string): QueueLimits {
  const [name, field] = path.split(".") as ["perKey" | "retention", string?];
  if (field === undefined) return { ...limits, [name]: change[name] };
  const empty = name === "perKey" ? NO_KEY_LIMITS : {};
  const values: Record<string, unknown> = { ...(change[name] ?? empty) };
  return { ...limits, [name]: { ...(limits[name] ?? empty), [field]: values[field] } };
}

/** Whether a setting applies to a task type. Without a type, whether it applies to any. */
export function appliesTo(onlyFor: string | undefined, type: string | undefined): boolean {
  return onlyFor === undefined || type === undefined || onlyFor === type;
}

/** A setting keeps its type until a command changes it, so that an edit of the weight does not widen a limit. */
function typesAfter(
  before: QueueControls | undefined,
  { paused, only, type }: ConfigureQueueCommand,
  limits: QueueLimits,
): ControlTypes | undefined {
  const { concurrency, rate } = before?.limits ?? NO_LIMITS;
  const typeOf = (name: "concurrency" | "rate", isSame: boolean): string | undefined => {
    if (!limits[name]) return undefined;
    if (type !== undefined && only?.split(",").includes(name) === true) return type;
    return isSame ? before?.onlyFor?.[name] : undefined;
  };
  const pausesOnlyType = paused && (before?.paused !== true || before.onlyFor?.paused === type);
  const types = {
    paused: paused === undefined ? before?.onlyFor?.paused : pausesOnlyType ? type : undefined,
    concurrency: typeOf("concurrency", limits.concurrency === concurrency),
    rate: typeOf("rate", isEqualRate(limits.rate, rate)),
  };
  return Object.values(types).some((one) => one !== undefined) ? types : undefined;
}

export class QueueTable {
  /** The rate limit state of concurrency keys, which snapshots store as a separate table. */
  readonly keyRates = new KeyRates();
  /** Named limits and the settings of single keys, which snapshots also store separately. */
  readonly limits = new LimitTable();
  readonly #byName = new Map<string, Entry>();
  /** Number of queues with a rate limit. If there are none, assignments need not be inspected. */
  #rateLimitedCount = 0;

  get size(): number {
    return this.#byName.size;
  }

  /** Undefined if the queue has no settings. */
  get(name: string): QueueControls | undefined {
    return this.#byName.get(name)?.controls;
  }

  isOrdered(name: string): boolean {
    return this.limitsOf(name).perKey?.ordered === true;
  }

  /** Whether other tasks must wait until this one's handler has returned, even if its attempt ends earlier. */
  keepsSlot(task: StartedTask & Pick<Assignment, "debounceKey">): boolean {
    const { queue, type, concurrencyKey: key, uses, debounceKey } = task;
    const { concurrency, perKey } = this.limitsOf(queue);
    if (debounceKey !== undefined) return true;
    if (concurrency > 0 && appliesTo(this.get(queue)?.onlyFor?.concurrency, type)) return true;
    const isLimited = (one: Allowance | undefined): boolean => (one?.limit.concurrency ?? 0) > 0;
    if (uses?.items.some(({ name }) => isLimited(this.limits.named.get(name))) === true)
      return true;
    if (key === undefined) return false;
    if (perKey?.ordered === true || (perKey?.concurrency ?? 0) > 0) return true;
    return this.limits.allOfKey(key).some((one) => isLimited(one) && appliesIn(one, queue));
  }

  /** @param type default: any */
  isPaused(name: string, type?: string): boolean {
    const controls = this.get(name);
    return controls?.paused === true && appliesTo(controls.onlyFor?.paused, type);
  }

  /** The limits of a queue, or the defaults. */
  limitsOf(name: string): QueueLimits {
    return this.#byName.get(name)?.controls.limits ?? NO_LIMITS;
  }

  /** The queues that have settings, from an operator or from the configuration. */
  all(): Iterable<QueueControls> {
    return Array.from(this.#byName.values(), ({ controls }) => controls);
  }

  names(): Iterable<string> {
    return this.#byName.keys();
  }

  /** The earliest time at which the rate limit allows another start, or 0 if there is no limit. */
  nextStartMs(name: string, type?: string): number {
    const entry = this.#byName.get(name);
    const rate = rateOf(entry, type);
    return entry === undefined || rate === undefined ? 0 : nextStartMs(rate, entry.rate);
  }

  /** Applies the commands of an entry. Deterministic: it reads no clock. */
  apply(batch: CommandBatch): void {
    for (const { kind } of batch.commands) {
      if (kind?.$case === "configureQueue") this.configure(kind.value, batch.atMs);
      else if (kind?.$case === "configureLimit") this.limits.configure(kind.value, batch.atMs);
      else if (kind?.$case === "assign" && (this.#rateLimitedCount > 0 || !this.limits.isEmpty))
        for (const assignment of kind.value.assignments) this.recordStart(assignment, batch.atMs);
    }
  }

  /** Applies a command at `atMs`. A queue that is left without settings is removed. */
  configure(command: ConfigureQueueCommand, atMs: number): void {
    const { name, paused, configured, only } = command;
    if (command.removesKeys === true) this.limits.removeQueue(name);
    const before = this.#byName.get(name);
    if (before === undefined && this.#byName.size >= MAX_CONFIGURED_QUEUES) return;
    const limits = mergeLimits(before?.controls.limits ?? NO_LIMITS, command.limits, only);
    const onlyFor = typesAfter(before?.controls, command, limits);
    const after = {
      name,
      paused: paused ?? before?.controls.paused ?? false,
      ...(paused === undefined && before?.controls.pausedByCopy === true && { pausedByCopy: true }),
      ...(onlyFor && { onlyFor }),
      limits,
      configured:
        configured?.weight === 0 ? undefined : (configured ?? before?.controls.configured),
    };
    const { rate, perKey } = after.limits;
    if (!isEqualRate(perKey?.rate, before?.controls.limits.perKey?.rate)) {
      this.keyRates.changeRate(name, perKey?.rate, atMs);
    }
    const state = before?.rate ?? UNUSED_RATE;
    this.#put(after, afterRateChange(before?.controls.limits.rate, rate, state, atMs));
  }

  /** Charges a task start to the rates of its queue, its key and its named limits. */
  recordStart(task: StartedTask, atMs: number): void {
    const { queue, type, concurrencyKey: key } = task;
    const entry = this.#byName.get(queue);
    const rate = rateOf(entry, type);
    if (entry !== undefined && rate !== undefined) entry.rate = afterStart(rate, entry.rate, atMs);
    this.limits.recordStart(task, atMs);
    const keyRate = key === undefined ? undefined : this.perKeyRateOf(queue, key);
    if (key !== undefined && keyRate !== undefined)
      this.keyRates.recordStart(queue, key, keyRate, atMs);
  }

  /** The queue's rate for every key, unless this key has its own. */
  perKeyRateOf(queue: string, key: string): RateLimit | undefined {
    const rate = this.limitsOf(queue).perKey?.rate;
    return rate && this.limits.ofKey(key, queue)?.limit.rate === undefined ? rate : undefined;
  }

  /** Whether the task's queue or key is paused, or one of its named limits is blocked. */
  isStopped({ queue, type, concurrencyKey: key, uses }: StartedTask, nowMs: number): boolean {
    const isBlocked = ({ name }: LimitUse): boolean =>
      (this.limits.named.get(name)?.limit.blockedUntilMs ?? 0) > nowMs;
    return (
      this.isPaused(queue, type) ||
      (key !== undefined && this.limits.isPaused(key, queue)) ||
      uses?.items.some(isBlocked) === true
    );
  }

  toSnapshot(): QueueRecord[] {
    return [...this.#byName.values()].map(({ controls, rate }) => ({
      controls,
      rateWholeMs: rate.wholeMs,
      rateParts: rate.parts,
    }));
  }

  /** Replaces the table with the contents of a snapshot. */
  restore(records: readonly QueueRecord[]): void {
    this.#byName.clear();
    this.#rateLimitedCount = 0;
    for (const { controls, rateWholeMs, rateParts } of records) {
      if (controls === undefined) continue;
      const limits = controls.limits ?? NO_LIMITS;
      this.#put({ ...controls, limits }, { wholeMs: rateWholeMs, parts: rateParts });
    }
  }

  #put(controls: Entry["controls"], rate: RateState): void {
    const before = this.#byName.get(controls.name);
    if (before !== undefined && hasRate(before.controls.limits)) this.#rateLimitedCount -= 1;
    const { paused, limits, configured } = controls;
    if (!paused && configured === undefined && isEqualLimits(limits, NO_LIMITS)) {
      this.#byName.delete(controls.name);
      return;
    }
    if (hasRate(limits)) this.#rateLimitedCount += 1;
    this.#byName.set(controls.name, { controls, rate });
  }
}

/** Both arguments must have their defaults resolved. */
export function isEqualLimits(a: QueueLimits, b: QueueLimits): boolean {
  return (
    a.concurrency === b.concurrency &&
    a.weight === b.weight &&
    a.workerWaitMs === b.workerWaitMs &&
    a.retention?.completedMs === b.retention?.completedMs &&
    a.retention?.deadMs === b.retention?.deadMs &&
    a.retention?.completedCount === b.retention?.completedCount &&
    a.retention?.deadCount === b.retention?.deadCount &&
    isEqualRate(a.rate, b.rate) &&
    a.perKey?.concurrency === b.perKey?.concurrency &&
    a.perKey?.ordered === b.perKey?.ordered &&
    isEqualRate(a.perKey?.rate, b.perKey?.rate)
  );
}

function rateOf(entry: Entry | undefined, type: string | undefined): RateLimit | undefined {
  return appliesTo(entry?.controls.onlyFor?.rate, type) ? entry?.controls.limits.rate : undefined;
}

function hasRate({ rate, perKey }: QueueLimits): boolean {
  return rate !== undefined || perKey?.rate !== undefined;
}
