// The public fields of a queue.
import { requireThat } from "../errors.js";
import type {
  ControlTypes,
  PerKeyLimits,
  QueueControls,
  QueueLimits,
  QueueRetention,
  RateLimit,
} from "../../gen/mesh/v1/queue.js";
import type { Queue, QueueTaskCounts } from "../../gen/mesh/v1/queue_service.js";
import { QUEUE_LIMITS } from "../input/request-limits.js";
import { count, flag, type JsonOf, requirePresent, table, text } from "./fields.js";

export const COUNT_ROWS = {
  scheduled: count,
  pending: count,
  running: count,
  completed: count,
  dead: count,
  cancelled: count,
};

export const TASK_COUNTS = table<QueueTaskCounts, "pendingByPriority">()(COUNT_ROWS);

export const RATE = table<RateLimit>()({
  count: count.example(10),
  perMs: count.example(1_000),
  burst: count.example(1),
  fixedWindow: flag.describe("Absent if starts are evenly spaced.").optional(),
});

const PER_KEY = table<PerKeyLimits>()({
  concurrency: count.nullable(0).example(2),
  rate: RATE.nullable(),
  ordered: flag,
});

const RETENTION = table<QueueRetention>()({
  completedMs: count.nullable().example(3_600_000),
  deadMs: count.nullable(),
  completedCount: count.nullable().example(1_000),
  deadCount: count.nullable(),
});

const NO_LIMITS: QueueLimits = { concurrency: 0, rate: undefined, weight: 1 };

const CONTROL_TYPES = table<ControlTypes>()({
  paused: text.nullable(),
  concurrency: text.nullable().example("bullmq:mail"),
  rate: text.nullable(),
});

export const QUEUE = table<
  Queue & QueueControls & QueueLimits,
  "controls" | "limits" | "configured"
>()({
  name: text.example("mail"),
  paused: flag,
  pausedByCopy: flag.describe("Set if `taskmesh restore --copy` has paused it.").optional(),
  concurrency: count.nullable(0).example(3),
  rate: RATE.nullable(),
  onlyFor: CONTROL_TYPES.describe(
    "The settings that apply only to one task type, such as those that BullMQ has made.",
  ).optional(),
  weight: count.example(2),
  perKey: PER_KEY.nullable().describe("Limits that apply to each concurrency key."),
  retention: RETENTION.describe("Absent if only the limits of the mesh apply.").optional(),
  workerWaitMs: count
    .describe("How long due tasks may have no worker before that is reported. Absent: one minute.")
    .optional(),
  counts: TASK_COUNTS.nullable().describe("Null while Redis is unavailable."),
}).via((queue: Queue) => {
  const controls = requirePresent(queue.controls);
  return { ...queue, ...controls, ...(controls.limits ?? NO_LIMITS) };
});

export type QueueJson = JsonOf<typeof QUEUE>;

type Nullable<Fields> = { readonly [Name in keyof Fields]?: Fields[Name] | null | undefined };
type RateInput = Pick<RateLimit, "count" | "perMs"> &
  Nullable<{ burst: number; fixedWindow: boolean }>;
export type LimitsInput = Nullable<{
  concurrency: number;
  rate: RateInput;
  weight: number;
  perKey: Nullable<{ concurrency: number; rate: RateInput; ordered: boolean }>;
  retention: Nullable<Record<keyof QueueRetention, number>>;
  workerWaitMs: number;
}>;

export const DEFAULT_WORKER_WAIT_MS = 60_000;

/** The limits that can be changed without the others. */
export const LIMIT_PATHS: readonly string[] = [
  ...["concurrency", "rate", "weight", "workerWaitMs"],
  ...["perKey", "perKey.concurrency", "perKey.rate", "perKey.ordered"],
  ...["retention", "retention.completedMs", "retention.deadMs"],
  ...["retention.completedCount", "retention.deadCount"],
];

/** @throws QueueError "invalid_field" unless each of the comma-separated paths names a limit */
export function checkLimitPaths(paths: string, field: string): void {
  const isKnown = paths.split(",").every((path) => LIMIT_PATHS.includes(path));
  requireThat(isKnown, field, `must name some of ${LIMIT_PATHS.join(", ")}`);
}

export const NO_CHANGE_RULE = "must set a limit, or remove one with null: omitted limits stay";

/** The limits that `input` sets or removes, as `LimitQueueRequest.only`. */
export function limitPathsOf(input: LimitsInput): string {
  const pathsOf = (fields: object, prefix: string): string[] =>
    Object.entries(fields).flatMap(([name, value]: [string, unknown]) => {
      if (value === undefined) return [];
      const isGroup = typeof value === "object" && value !== null && name !== "rate";
      return isGroup ? pathsOf(value, `${name}.`) : prefix + name;
    });
  return pathsOf(input, "").join();
}

/** Encodes limits from HTTP, the SDK or the config. */
export function wireLimits({
  concurrency,
  rate,
  weight,
  perKey,
  retention,
  workerWaitMs,
}: LimitsInput): QueueLimits {
  const limits: QueueLimits = {
    concurrency: concurrency ?? 0,
    rate: wireRate(rate),
    weight: weight ?? 0,
  };
  if (workerWaitMs !== undefined) limits.workerWaitMs = workerWaitMs ?? 0;
  if (perKey !== undefined) {
    limits.perKey = {
      concurrency: perKey?.concurrency ?? 0,
      rate: wireRate(perKey?.rate),
      ordered: perKey?.ordered ?? false,
    };
  }
  if (retention !== undefined) {
    limits.retention = {
      completedMs: retention?.completedMs ?? undefined,
      deadMs: retention?.deadMs ?? undefined,
      completedCount: retention?.completedCount ?? undefined,
      deadCount: retention?.deadCount ?? undefined,
    };
  }
  return limits;
}

/** An empty rule removes the retention of a queue. */
export function hasRetention(rule: QueueRetention | undefined): boolean {
  return rule !== undefined && Object.values(rule).some((value) => value !== undefined);
}

/** Covers 100 ms at the rate limit, because the log is written in batches. */
export function defaultBurst(rate: Pick<RateLimit, "count" | "perMs">): number {
  return Math.min(QUEUE_LIMITS.rateCount, Math.max(1, Math.floor((rate.count * 100) / rate.perMs)));
}

function wireRate(rate: LimitsInput["rate"]): RateLimit | undefined {
  if (!rate) return undefined;
  const { count: starts, perMs, burst, fixedWindow } = rate;
  return { count: starts, perMs, burst: burst ?? 0, ...(fixedWindow === true && { fixedWindow }) };
}
