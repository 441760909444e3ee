// The public fields of a schedule.
import {
  MisfirePolicy,
  RunOutcome,
  type Schedule,
  type ScheduleRun,
  type ScheduleState,
} from "../../gen/mesh/v1/schedule.js";
import type { SyncSchedulesResponse } from "../../gen/mesh/v1/schedule_service.js";
import {
  count,
  enumeration,
  flag,
  type JsonOf,
  list,
  literal,
  requirePresent,
  table,
  taskId,
  text,
  textOrNull,
  texts,
  time,
} from "./fields.js";
import { TASK_TEMPLATE } from "./task.js";

const RUN = table<ScheduleRun>()({
  taskId: taskId.describe("Retention may have removed the task."),
  at: time.describe("When it was due.").from((run) => run.atMs),
  outcome: enumeration({
    [RunOutcome.UNSPECIFIED]: "waiting",
    [RunOutcome.WAITING]: "waiting",
    [RunOutcome.RUNNING]: "running",
    [RunOutcome.RETRYING]: "retrying",
    [RunOutcome.COMPLETED]: "completed",
    [RunOutcome.DEAD]: "dead",
    [RunOutcome.CANCELLED]: "cancelled",
    [RunOutcome.UNRECOGNIZED]: "waiting",
  }),
  finishedAt: time.nullable().from((run) => run.finishedAtMs),
});

/** The dead runs that no completed run follows. Both lists are newest first. */
export function failedRuns(runs: readonly ScheduleRun[] = []): ScheduleRun[] {
  const end = runs.findIndex(({ outcome }) => outcome === RunOutcome.COMPLETED);
  return runs
    .slice(0, end < 0 ? undefined : end)
    .filter(({ outcome }) => outcome === RunOutcome.DEAD);
}

export const SCHEDULE = table<
  Schedule & ScheduleState,
  "schedule" | "ownOptions" | "unresolved" | "originMs" | "towardLimit" | "recent"
>()({
  name: text.example("nightly"),
  cron: textOrNull.describe("Null if `everyMs` is set.").example("30 2 * * *"),
  everyMs: count.nullable(),
  timezone: text.example("Europe/Berlin"),
  startAt: time.nullable().from((schedule) => schedule.startAtMs),
  endAt: time.nullable().from((schedule) => schedule.endAtMs),
  limit: count.nullable(),
  owner: textOrNull.describe("The application whose sync manages the schedule."),
  task: TASK_TEMPLATE.from(({ task }) => requirePresent(task)),
  paused: flag,
  pausedByCopy: flag.describe("Set if `taskmesh restore --copy` has paused it.").optional(),
  pausedByOperator: flag.describe(
    "Paused by the `pause` call, so a PUT that omits `paused` does not resume it.",
  ),
  misfire: literal("once", "skip").from(({ misfire }) =>
    misfire === MisfirePolicy.SKIP ? "skip" : "once",
  ),
  finished: flag
    .describe("No occurrences are left, because of `limit` or `endAt`.")
    .from(({ finished }) => finished === true),
  remaining: count
    .nullable()
    .describe("Occurrences that `limit` still allows.")
    .from(({ limit, towardLimit = 0 }) => limit && Math.max(0, limit - towardLimit)),
  nextAt: time
    .nullable()
    .example("2030-02-01T01:30:00.000Z")
    .from((state) => state.nextAtMs),
  originAt: time
    .describe("With `everyMs`: occurrences are at this time plus multiples of the interval.")
    .optional()
    .from((state) => state.originMs),
  lastFiredAt: time
    .nullable()
    .describe("The last occurrence, even if it was skipped.")
    .from((state) => state.lastFiredAtMs),
  lastTaskId: textOrNull.describe("The last task that an occurrence created."),
  lastTaskAt: time
    .nullable()
    .describe("The occurrence that created `lastTaskId`.")
    .from((state) => state.lastTaskAtMs),
  lastSkippedAt: time.nullable().from((state) => state.lastSkippedAtMs),
  fired: count.describe("Number of occurrences, including skipped ones."),
  skipped: count.describe("Occurrences that created no task because the `uniqueKey` was held."),
  failing: flag
    .describe("A run is dead, and no later run has completed.")
    .from(({ recent }) => failedRuns(recent?.runs).length > 0),
  runs: list(RUN)
    .describe("The last 10 finished runs and up to 10 unfinished ones, newest first.")
    .from(({ recent }) => recent?.runs ?? []),
  revision: count.example(1),
  createdAt: time.from((state) => state.createdAtMs),
  updatedAt: time.from((state) => state.updatedAtMs),
}).via((state: ScheduleState) => ({ ...state, ...requirePresent(state.schedule) }));

export const SCHEDULE_SYNC = table<SyncSchedulesResponse>()({
  owner: text.example("billing"),
  created: texts.example(["billing:invoices"]),
  updated: texts,
  deleted: texts,
});

export type ScheduleSyncJson = JsonOf<typeof SCHEDULE_SYNC>;
export type ScheduleJson = JsonOf<typeof SCHEDULE>;
