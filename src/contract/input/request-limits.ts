// Request limits. The gateway checks them and reports every invalid field together. The node checks them too,
// because gRPC clients bypass the gateway.

const DAY_MS = 86_400_000;

/** Limits of a submission, and of a schedule's task. */
export const SUBMISSION_LIMITS = {
  /** Characters of a type or a label. */
  typeLength: 128,
  labels: 16,
  /** Characters of an idempotency, unique, debounce or concurrency key. */
  keyLength: 256,
  priority: 9,
  attempts: 1_000,
  /** Maximum duration of an attempt, and of the delay between attempts. */
  attemptMs: DAY_MS,
  /** Maximum delay or deadline: ten years, including leap days. */
  aheadMs: 3_660 * DAY_MS,
  /** Dependencies per task. */
  dependencies: 10_000,
  /** Metadata entries per task, and characters per value. */
  metadata: 16,
  metadataLength: 256,
  /** Named limits per task. */
  uses: 8,
} as const;

/** Users cannot start a name with this, because stored tasks have internal steps and events that do. */
export const RESERVED_STEP_PREFIX = "taskmesh:";

/** Limits of steps and events. step-commands.lua enforces the per-task limits, using the stored size. */
export const STEP_LIMITS = {
  nameLength: 256,
  /** In UTF-16 code units. Leaves room for the number of any slot, so that no SDK shortens the name of its wait. */
  queuedNameLength: 250,
  /** In UTF-16 code units, of a call or a child. */
  scopeLength: 1_024,
  /** Also of an idempotency key. */
  digestLength: 128,
  /** Of the reason of a stop. */
  reasonBytes: 16_384,
  /** Of an event. value-limits.ts has the limit for a step. */
  eventValueBytes: 1_048_576,
  /** Per task: the outcomes of steps and waits. */
  steps: 10_000,
  stepBytes: 64 * 1_048_576,
  /** Per task. */
  events: 10_000,
  eventBytes: 8 * 1_048_576,
  /** Per task, for other facts and for names with the reserved prefix. These do not count toward the limits above. */
  reservedSteps: 60_000,
  reservedStepBytes: 16 * 1_048_576,
  reservedEvents: 40_000,
  reservedEventBytes: 32 * 1_048_576,
  /** Sleeps, events and retries that a task waits for at the same time. Also the children that it can name. */
  openWaits: 1_000,
  stepsPerCall: 1_000,
} as const;

/** The values of the named priorities. */
export const PRIORITY_BY_WORD = { high: 8, normal: 5, low: 2 } as const;

/** Limits of a task search. */
export const SEARCH_LIMITS = {
  /** Characters of a search text. Matches the maximum key length. */
  textLength: 256,
  /** Statuses, types, queues or nodes in one filter. */
  values: 20,
  /** Task IDs in the `id` filter, which must fit in a URL. */
  filterIds: 100,
  /** Task IDs per call, and tasks changed per call. */
  ids: 1_000,
} as const;

/** Limits of a schedule. Lengths are in characters. */
export const SCHEDULE_LIMITS = {
  cronLength: 256,
  timezoneLength: 64,
  /** Every node keeps all schedules in memory, and one log entry can fire many of them. */
  dataBytes: 64 * 1024,
  minEveryMs: 100,
  maxEveryMs: SUBMISSION_LIMITS.aheadMs,
  /** The highest `limit`. */
  occurrences: 1_000_000_000,
  /** Maximum number and total size of the schedules in one sync, because they share a log entry. */
  synced: 1_000,
  syncBytes: 1_048_576,
} as const;

/** Limits of a queue's settings. */
export const QUEUE_LIMITS = {
  concurrency: 1_000_000,
  rateCount: 1_000_000,
  ratePerMs: DAY_MS,
  weight: 1_000,
  retainedTasks: 100_000_000,
  workerWaitMs: 30 * DAY_MS,
} as const;

/** Limits of named limits, and of the settings of keys. Otherwise those of a queue apply. */
export const LIMIT_LIMITS = {
  names: 10_000,
  /** Of the rate of a named limit, and so of the amount that a task can use. */
  rateCount: 4_000_000_000,
  blockMs: DAY_MS,
  /** Each key counts once for every queue in which it has settings, and once for those of all queues. */
  keySettings: 500_000,
  /** Single queues in which a key has a concurrency, rate or weight. */
  queuesPerKey: 100,
} as const;

/** The range of lease durations that a worker can request. */
export const LEASE_LIMITS = { minMs: 100, maxMs: 3_600_000 } as const;

const ENCODED_ID_BYTES = 29;

/** The approximate size of the fields of a task that can be large, for limiting batches and pages. */
export function approximateTaskBytes(task: {
  readonly data: { readonly length: number };
  readonly after: readonly string[];
}): number {
  return task.data.length + task.after.length * ENCODED_ID_BYTES;
}

/** The flow-control credit that a task or step uses, in addition to the size of its data. */
export const ITEM_CREDIT_BYTES = 1_024;
