// Generates a BullMQ program from a seed. A program is plain data, and its outcome on Redis does not depend on
// timing: durations are whole hours, and only one actor changes a queue at a time unless the race is symmetric.
import type { JobsOptions, JobType, QueueOptions, WorkerOptions } from "bullmq";
import { seededRandom } from "../../../../../src/rpc/links/link-table.js";
import { HOUR_MS } from "../application.js";
import type { Episode } from "./episodes.js";
import { type Action, ACTIONS } from "./processor.js";

export const QUEUES = ["a", "b"] as const;
export type QueueKey = (typeof QUEUES)[number];

/**
 * The receiver, the method and its arguments. These strings are replaced when the call runs: `$failed/2` is the ID
 * of the third failed job (or of another job, if none has failed), `$held/0` is a job from `getNextJob`, `$token` is
 * that job's token, `$a` and `$b` are queue names, `$key` is the qualified name, and `$3h` is a time in three hours.
 */
export type Call = readonly [receiver: string, method: string, ...args: unknown[]];

export type Step = { readonly queue: QueueKey } & (
  | { readonly kind: "awaited" | "unawaited" | "otherProcess"; readonly calls: readonly Call[] }
  /** Two processes make the same call at the same time. */
  | { readonly kind: "race"; readonly call: Call }
  /** A worker with a concurrency of 1 runs until it has nothing to do. */
  | { readonly kind: "work"; readonly options: object; readonly pausesFirst: boolean }
  /** A job's delay expires, and `getNextJob` follows. */
  | { readonly kind: "due"; readonly job: string }
  /** Suspends the process of a listener for the rest of the program. */
  | { readonly kind: "blockListener" }
  | { readonly kind: "episode"; readonly episode: Episode }
);

export interface Program {
  readonly prefix: string | undefined;
  readonly queueOptions: object;
  /** Options of the workers that call `getNextJob`. */
  readonly workerOptions: object;
  readonly steps: readonly Step[];
}

/** The compiler reports any option that a new BullMQ version adds. */
type Options<T, Except extends keyof T> = Record<Exclude<keyof T, Except>, () => unknown>;
type Weighted<T> = readonly (readonly [weight: number, make: () => T])[];

const STEPS = 20;
const MAX_PRIORITY = 2 ** 21 - 1;
/** It has the shape of a legacy repeatable job's key, which a worker has to look up. */
const LEGACY_SCHEDULER_ID = "t:u::v:1";
const PARENT_OPTIONS = [
  "failParentOnFailure",
  "continueParentOnFailure",
  "ignoreDependencyOnFailure",
  "removeDependencyOnFailure",
] as const;
/** `waiting-children` is missing because Redis orders it by the millisecond in which a flow's node was created. */
export const LISTS = [
  "waiting",
  "prioritized",
  "delayed",
  "active",
  "completed",
  "failed",
] as const;
export const STATES = [...LISTS, "waiting-children"] as const satisfies JobType[];

/** Seed 0: sequences that a short run of other seeds is unlikely to contain. */
const RARE_CALLS: readonly Call[] = [
  ["queue", "upsertJobScheduler", LEGACY_SCHEDULER_ID, { every: 5 * HOUR_MS }],
  ["worker", "getNextJob", "$token", { block: false }],
  ["queue", "add", "n", {}, { jobId: "x", deduplication: { id: "d1" } }],
  ["x", "removeDeduplicationKey"],
  [
    "flows",
    "add",
    {
      name: "parent",
      queueName: "$a",
      opts: { jobId: "y" },
      children: [{ name: "child", queueName: "$b" }],
    },
  ],
  ["flows", "getFlow", { id: "y", queueName: "$a" }],
];

/**
 * Pairs that behave differently when combined, as the guide's support table describes. One seed in each period uses
 * the first group, and the others use the second.
 */
const EXCLUSIVE: readonly (readonly [period: number, string[], string[]])[] = [
  [
    4,
    ["setGlobalRateLimit"],
    ["limiter", "limitRate", "rateLimit", "removeRateLimitKey", "getRateLimitTtl", "moveToWait"],
  ],
  [3, ["pause"], ["upsertJobScheduler"]],
  [5, ["promoteJobs"], ["waitForChild", "moveToWaitingChildren"]],
];

/** @param without names of options, methods, actions, episodes and kinds of steps to leave out */
export function generateProgram(seed: number, without: ReadonlySet<string>): Program {
  const excluded = EXCLUSIVE.flatMap(([period, rare, usual]) =>
    seed % period === period - 1 ? usual : rare,
  );
  const program = new Generator(seed, new Set([...without, ...excluded])).program();
  if (seed !== 0) return program;
  return {
    ...program,
    steps: [{ kind: "awaited", queue: "a", calls: RARE_CALLS }, ...program.steps],
  };
}

class Generator {
  readonly #random: () => number;
  readonly #without: ReadonlySet<string>;
  /** Each program uses about half of the options, so that those interact often. */
  readonly #isEnabled = new Map<string, boolean>();
  #serial = 0;

  constructor(seed: number, without: ReadonlySet<string>) {
    this.#random = seededRandom(seed);
    this.#without = without;
  }

  program(): Program {
    const { prefix, ...queueOptions } = this.#options(0.6, {
      prefix: () => "custom",
      defaultJobOptions: () => this.#templateOptions(),
      streams: () => ({ events: { maxLen: 5_000 } }),
      skipMetasUpdate: () => true,
      skipVersionCheck: () => true,
    } satisfies Options<QueueOptions, ConnectionOption | "settings">);
    return {
      prefix: prefix as string | undefined,
      queueOptions,
      workerOptions: this.#workerOptions(),
      steps: this.#many(STEPS, STEPS, () => this.#step()),
    };
  }

  #step(): Step {
    const queue = this.#pick("a", "a", "a", "b");
    const calls = (kind: "awaited" | "unawaited" | "otherProcess", ...parts: Call[][]): Step => ({
      kind,
      queue,
      calls: parts.flat(),
    });
    const some = (min: number, max: number, ...tables: Weighted<Call>[]) =>
      this.#many(min, max, () => this.#weighted(tables.flat(), ([, method]) => method));
    const pausesFirst = this.#chance(0.3);
    const [writes, reads, jobCalls] = [this.#writes(), this.#reads(), this.#jobCalls()];
    return this.#weighted<Step>(
      [
        [8, () => calls("awaited", some(2, 6, writes, jobCalls, this.#multiStepCalls(queue)))],
        [4, () => calls("awaited", some(4, 8, reads, this.#multiStepReads()))],
        [8, () => calls("unawaited", some(2, 10, writes, jobCalls), some(0, 2, reads))],
        [6, () => calls("awaited", some(2, 7, this.#manualCalls(), [[5, () => this.#add()]]))],
        [2, () => calls("otherProcess", some(1, 5, writes))],
        [1, () => ({ kind: "race", queue, call: this.#add({ jobId: this.#customId() }) })],
        [7, () => ({ kind: "work", queue, options: this.#workerOptions(), pausesFirst })],
        [1, () => ({ kind: "due", queue, job: this.#job("delayed") })],
        [0.5, () => ({ kind: "blockListener", queue })],
        [0.7, () => ({ kind: "episode", queue, episode: this.#episode() })],
      ],
      (step) => step.kind,
    );
  }

  /** Calls that change a queue with a single Redis command, so that they apply in call order. */
  #writes(): Weighted<Call> {
    const bulkJob = () => ({ name: this.#name(), data: this.#data(), opts: this.#jobOptions() });
    return [
      [30, () => this.#add()],
      [5, () => ["queue", "addBulk", this.#many(0, 5, bulkJob)]],
      [3, () => ["queue", "remove", this.#job(), { removeChildren: this.#chance(0.5) }]],
      [2, () => ["queue", "remove", this.#customId()]],
      [0.7, () => ["queue", "pause"]],
      [2, () => ["queue", "resume"]],
      [0.5, () => ["queue", "drain", this.#chance(0.5)]],
      [
        1,
        () => [
          "queue",
          "updateJobProgress",
          this.#job(),
          this.#pick<unknown>(50, "half", { at: 1 }),
        ],
      ],
      [1, () => ["queue", "addJobLog", this.#job(), this.#name(), this.#int(0, 2)]],
      [1, () => ["queue", "removeDeduplicationKey", this.#deduplicationId()]],
      [1, () => ["queue", "setGlobalConcurrency", this.#int(1, 3)]],
      [1, () => ["queue", "removeGlobalConcurrency"]],
      [0.5, () => ["queue", "setGlobalRateLimit", this.#int(2, 9), HOUR_MS]],
      [1, () => ["queue", "removeGlobalRateLimit"]],
      [0.3, () => ["queue", "rateLimit", HOUR_MS]],
      [1.5, () => ["queue", "removeRateLimitKey"]],
      [3, () => ["queue", "upsertJobScheduler", this.#schedulerId(), ...this.#scheduler()]],
      [1, () => ["queue", "removeJobScheduler", this.#schedulerId()]],
      [0.3, () => ["queue", "trimEvents", 5_000]],
    ];
  }

  #jobCalls(): Weighted<Call> {
    const position = () =>
      this.#options(0.9, { priority: () => this.#priority(), lifo: () => true });
    const resets = () =>
      this.#options(0.8, { resetAttemptsMade: () => true, resetAttemptsStarted: () => true });
    return [
      [2, () => [this.#job("delayed"), "promote"]],
      [2, () => [this.#job("delayed"), "changeDelay", this.#hours()]],
      [3, () => [this.#job(this.#pick("waiting", "prioritized")), "changePriority", position()]],
      [2, () => [this.#job("failed"), "retry", "failed", resets()]],
      [1, () => [this.#job("completed"), "retry", "completed", resets()]],
      [2, () => [this.#job(), "updateData", this.#data()]],
      [1, () => [this.#job(), "updateProgress", this.#int(0, 100)]],
      [2, () => [this.#job(), "log", this.#name()]],
      [1, () => [this.#job(), "clearLogs", this.#int(0, 2)]],
      [1, () => [this.#job(), "remove"]],
      [1, () => [this.#job(), "removeDeduplicationKey"]],
      [1, () => [this.#job("waiting"), "removeChildDependency"]],
      [1, () => [this.#job("waiting-children"), "removeUnprocessedChildren"]],
    ];
  }

  /** Calls that send several commands or use another connection. They are always awaited. */
  #multiStepCalls(queue: QueueKey): Weighted<Call> {
    const [finished, count] = [this.#pick("completed", "failed"), this.#pick(1, 1_000)];
    const parent = () => ({ id: this.#job("waiting-children"), queue: "$key" });
    const grace = () => this.#pick(0, 0, HOUR_MS / 2);
    return [
      [20, () => ["flows", "add", this.#flow(queue, 0)]],
      [4, () => ["flows", "addBulk", this.#many(1, 3, () => this.#flow(queue, 0))]],
      [4, () => this.#add({ parent: parent(), ...this.#parentOption() })],
      [6, () => ["queue", "clean", grace(), this.#int(0, 3), this.#pick(...LISTS)]],
      [4, () => ["queue", "retryJobs", { state: finished, count }]],
      [4, () => ["queue", "promoteJobs", { count }]],
      [2, () => ["events", "publishEvent", { eventName: "custom", text: this.#name() }]],
    ];
  }

  #manualCalls(): Weighted<Call> {
    const held = () => `$held/${this.#int(0, 2)}`;
    const token = () => (this.#chance(0.9) ? "$token" : "wrong");
    return [
      [14, () => ["worker", "getNextJob", "$token", { block: false }]],
      [4, () => [held(), "moveToCompleted", this.#value(), token(), false]],
      [4, () => [held(), "moveToFailed", { message: this.#name() }, token(), false]],
      [1, () => [held(), "moveToDelayed", "$3h", token()]],
      [1, () => [held(), "moveToWait", token()]],
      [1, () => [held(), "moveToWaitingChildren", "$token"]],
      [1, () => [held(), "extendLock", token(), HOUR_MS]],
    ];
  }

  /** Reads that send a single command. */
  #reads(): Weighted<Call> {
    const parent = () => this.#job("waiting-children");
    const reads: (() => Call)[] = [
      () => ["queue", "getJob", this.#customId()],
      () => ["queue", "getJobState", this.#job()],
      () => ["queue", "getJobCounts"],
      () => ["queue", "getDelayedCount", "$2.5h"],
      () => ["queue", "getCountsPerPriority", [0, 1, 2, this.#priority()]],
      () => ["queue", "getRanges", [this.#pick(...LISTS)], ...this.#range()],
      () => ["queue", "getJobLogs", this.#job(), ...this.#range()],
      () => ["queue", "getDeduplicationJobId", this.#deduplicationId()],
      () => ["queue", "getRateLimitTtl", this.#int(1, 3)],
      () => ["queue", "getJobScheduler", this.#schedulerId()],
      () => ["queue", "getMetrics", this.#pick("completed", "failed")],
      () => ["queue", this.#pick("isPaused", "isMaxed", "getJobSchedulersCount")],
      () => ["queue", this.#pick("getGlobalConcurrency", "getGlobalRateLimit")],
      () => [this.#job(), this.#pick("isWaiting", "isDelayed", "isActive", "isWaitingChildren")],
      () => [this.#job(), this.#pick("isCompleted", "isFailed")],
      () => [parent(), this.#pick("getDependencies", "getDependenciesCount")],
      () => [parent(), this.#pick("getChildrenValues", "getIgnoredChildrenFailures")],
    ];
    return reads.map((make) => [1, make]);
  }

  #multiStepReads(): Weighted<Call> {
    const parent = () => this.#job("waiting-children");
    const types = () => this.#many(1, 3, () => this.#pick(...LISTS));
    const dependencies = () => this.#pick("pending", "processed");
    return [
      [4, () => ["queue", "getJobs", types(), ...this.#range()]],
      [1, () => ["queue", "getJobSchedulers", ...this.#range()]],
      [1, () => ["queue", "getDependencies", parent(), dependencies(), 0, -1]],
      [1, () => ["flows", "getFlow", { id: parent(), queueName: "$a" }]],
      [1, () => ["queue", this.#pick("removeOrphanedJobs", "removeDeprecatedPriorityKey")]],
      [1, () => ["queue", "getVersion"]],
    ];
  }

  #add(overrides: object = {}): Call {
    return ["queue", "add", this.#name(), this.#data(), this.#jobOptions(overrides)];
  }

  #flow(queue: QueueKey, depth: number): object {
    const child = () => this.#flow(this.#pick(queue, queue, ...QUEUES), depth + 1);
    const children = depth === 2 ? [] : this.#many(depth === 0 ? 1 : 0, 3 - depth, child);
    const opts = {
      ...this.#templateOptions(),
      ...this.#options(0.3, { delay: () => this.#hours() }),
      ...(this.#chance(0.7) && { jobId: this.#chance(0.1) ? this.#customId() : this.#name() }),
      ...(depth > 0 && this.#parentOption()),
    };
    return { name: this.#name(), queueName: `$${queue}`, data: this.#data(), opts, children };
  }

  #parentOption(): object {
    const option = this.#pick(...PARENT_OPTIONS);
    return this.#chance(0.8) && !this.#without.has(option) ? { [option]: true } : {};
  }

  #jobOptions(overrides: object = {}): object {
    const modes = () =>
      this.#options(0.7, {
        ttl: () => HOUR_MS,
        extend: () => true,
        replace: () => true,
        reschedule: () => true,
        keepLastIfActive: () => true,
      } satisfies Options<NonNullable<JobsOptions["deduplication"]>, "id">);
    const options: JobsOptions = {
      ...this.#templateOptions(),
      ...this.#options(0.5, {
        jobId: () => this.#customId(),
        delay: () => this.#hours(),
        deduplication: () => ({ id: this.#deduplicationId(), ...modes() }),
      } satisfies Record<PerJobOption, unknown>),
      ...this.#options(0.05, { sizeLimit: () => 40, timestamp: () => "$0h" }),
      ...overrides,
    };
    // Redis lets another job take the ID of one that is kept, and overwrites that job later.
    if (options.jobId && options.deduplication?.keepLastIfActive) options.jobId = this.#name();
    // Without a delay, the job would be due. The mesh promotes it at once, and Redis when a worker fetches.
    return options.deduplication?.reschedule === true ? { delay: HOUR_MS, ...options } : options;
  }

  /** The options that are also valid for a flow's node, a scheduler's template and a queue's defaults. */
  #templateOptions(): object {
    const removal = () => this.#pick<unknown>(true, false, this.#int(0, 3), this.#keepJobs());
    return this.#options(0.35, {
      priority: () => this.#priority(),
      lifo: () => true,
      attempts: () => this.#int(1, 4),
      backoff: () =>
        this.#pick<unknown>(
          HOUR_MS,
          { type: "fixed", delay: 0, jitter: 0.5 },
          { type: "exponential", delay: HOUR_MS },
          { type: "custom" },
        ),
      removeOnComplete: removal,
      removeOnFail: removal,
      keepLogs: () => this.#int(1, 2),
      stackTraceLimit: () => this.#int(0, 2),
      telemetry: () => ({ metadata: "trace", omitContext: this.#chance(0.5) }),
    } satisfies Options<JobsOptions, PerJobOption | OtherJobOption>);
  }

  #workerOptions(): object {
    return this.#options(0.4, {
      name: () => this.#name(),
      limiter: () => ({ max: this.#int(2, 9), duration: HOUR_MS }),
      metrics: () => ({ maxDataPoints: 10 }),
      maxStartedAttempts: () => this.#int(1, 3),
      removeOnComplete: () => this.#keepJobs(),
      removeOnFail: () => this.#keepJobs(),
      skipStalledCheck: () => true,
      skipLockRenewal: () => true,
      skipVersionCheck: () => true,
      drainDelay: () => this.#pick(0.05, 1),
      runRetryDelay: () => 100,
    } satisfies Options<WorkerOptions, ConnectionOption | OtherWorkerOption>);
  }

  /** The intervals are not multiples of each other or of any delay, so that due times are hours apart. Patterns
   * differ, because Redis would overwrite an occurrence that has started. */
  #scheduler(): unknown[] {
    const [every, pattern] = [this.#pick(5, 7) * HOUR_MS, `${this.#serial % 60} 0 1 * *`];
    const timing = this.#pick<object>(
      { every },
      { every },
      { every, startDate: "$100h", offset: 60_000 },
      { pattern, immediately: true },
      { pattern, startDate: "$100h", tz: "Asia/Tokyo" },
    );
    const limits = this.#options(0.6, { limit: () => this.#int(1, 3), endDate: () => "$2000h" });
    const template = { name: this.#name(), data: this.#data(), opts: this.#templateOptions() };
    return [{ ...timing, ...limits }, template];
  }

  #episode(): Episode {
    const [size, limit] = [this.#int(10, 40), this.#int(1, 3)];
    const call = this.#pick("flow", "addBulk");
    return this.#weighted<Episode>(
      [
        [2, () => ({ name: "killedProducer", call, size, afterMs: this.#int(0, 30) })],
        [1, () => ({ name: "killedWorker", maxStalledCount: this.#int(0, 1) })],
        [1, () => ({ name: "competingWorkers", size, concurrency: this.#int(2, 5), limit })],
        [2, () => ({ name: "shortTimers", size: limit })],
      ],
      (episode) => episode.name,
    );
  }

  #data(): { plan: Action[]; value: unknown } {
    const actions = ACTIONS.map(([weight, action]) => [weight, () => action] as const);
    return { plan: this.#many(0, 3, () => this.#weighted(actions, String)), value: this.#value() };
  }

  #value(): unknown {
    return this.#pick<unknown>(null, 0, false, "", "é\u0000😀", 1.5, [], { list: [1, {}] });
  }

  #keepJobs(): object {
    const count = this.#int(0, 3);
    return this.#pick({ count }, { age: 3_600 }, { age: 3_600, count }, { age: 0, limit: 2 });
  }

  #priority(): number {
    if (this.#without.has("widePriority")) return this.#int(0, 9);
    return this.#pick(0, 1, 1, 2, 10, this.#int(1, MAX_PRIORITY), MAX_PRIORITY);
  }

  #range(): unknown[] {
    return [this.#pick(0, 0, 1, -1, -3), this.#pick(-1, -1, 0, 2, -2), this.#chance(0.5)];
  }

  #job(state: JobType = this.#pick(...STATES)): string {
    return `$${state}/${this.#int(0, 5)}`;
  }

  readonly #name = () => `n${(this.#serial += 1)}`;
  readonly #hours = () => this.#int(1, 3) * HOUR_MS;
  readonly #customId = () => this.#pick("x", "y", "z", "p:q:r");
  readonly #deduplicationId = () => this.#pick("d1", "d1", "d2");
  readonly #schedulerId = () => this.#pick("s", LEGACY_SCHEDULER_ID);

  #options(probability: number, table: Record<string, () => unknown>): Record<string, unknown> {
    const chosen = Object.entries(table).filter(([name]) => {
      if (!this.#isEnabled.has(name)) this.#isEnabled.set(name, this.#chance(0.55));
      return this.#chance(probability) && this.#isEnabled.get(name) && !this.#without.has(name);
    });
    return Object.fromEntries(chosen.map(([name, make]) => [name, make()]));
  }

  #weighted<T>(table: Weighted<T>, nameOf: (value: T) => string): T {
    for (;;) {
      let rest = this.#random() * table.reduce((sum, [weight]) => sum + weight, 0);
      const value = table.find(([weight]) => (rest -= weight) < 0)?.[1]();
      if (value !== undefined && !this.#without.has(nameOf(value))) return value;
    }
  }

  #many<T>(min: number, max: number, make: () => T): T[] {
    return Array.from({ length: this.#int(min, max) }, make);
  }

  #pick<const T>(...values: T[]): T {
    return values[this.#int(0, values.length - 1)] as T;
  }

  #int(min: number, max: number): number {
    return min + Math.floor(this.#random() * (max - min + 1));
  }

  #chance(probability: number): boolean {
    return this.#random() < probability;
  }
}

type PerJobOption = "jobId" | "delay" | "deduplication";
/** Generated separately, or set only by BullMQ's schedulers. */
type OtherJobOption =
  | (typeof PARENT_OPTIONS)[number]
  | ("parent" | "sizeLimit" | "timestamp" | "repeatJobKey" | "prevMillis");
type ConnectionOption = "connection" | "blockingConnection" | "skipWaitingForReady" | "telemetry";
/** Set by the interpreter or an episode, or specific to sandboxes. */
type OtherWorkerOption =
  | ("prefix" | "autorun" | "settings" | "concurrency" | "lockDuration" | "lockRenewTime")
  | ("maxStalledCount" | "stalledInterval" | "maximumRateLimitDelay")
  | ("useWorkerThreads" | "workerForkOptions" | "workerThreadsOptions");
