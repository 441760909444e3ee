// Validates a put request and turns it into a log command.
import { ulid } from "ulid";
import { QueueError, requireThat } from "../../contract/errors.js";
import { requirePlausibleTime } from "../../contract/input/date-time.js";
import { SCHEDULE_LIMITS } from "../../contract/input/request-limits.js";
import type { PutScheduleCommand } from "../../gen/mesh/v1/command.js";
import { MisfirePolicy, type Schedule } from "../../gen/mesh/v1/schedule.js";
import type { PutScheduleRequest } from "../../gen/mesh/v1/schedule_service.js";
import type { TaskDefinition } from "../../gen/mesh/v1/task.js";
import type { SubmitTaskRequest } from "../../gen/mesh/v1/task_service.js";
import { isPlaceholder } from "../../security/encryption/decrypt.js";
import type { ScheduleRecord } from "../state/schedule-table.js";
import { cronToStore, nextOccurrence, requireUnambiguousZone, TIME_ZONE_RULE } from "./cron.js";
import { ownOptionsOf, type TaskDefaults } from "./schedule-options.js";
import { isNativeZone } from "./time-zone.js";
import { firstOccurrence, occurrenceAfter } from "./timing.js";

const LATEST_MS = Date.UTC(10_000, 0) - 1;
const TIMING_FIELDS = ["cron", "timezone", "everyMs", "startAtMs", "endAtMs"] as const;

export interface TaskTemplates extends TaskDefaults {
  /** A task with every default resolved. @throws QueueError "invalid_field", "unknown_type" */
  define(request: SubmitTaskRequest): Promise<TaskDefinition>;
}

export type Template = Pick<Schedule, "ownOptions"> & { readonly task: TaskDefinition };

export interface PutContext {
  readonly template: Template;
  readonly current: ScheduleRecord | undefined;
  readonly nowMs: number;
  /** Default: the current owner. */
  readonly owner?: string;
}

/** @throws QueueError "invalid_field" */
export function definePut(request: PutScheduleRequest, context: PutContext): PutScheduleCommand {
  const { current, nowMs } = context;
  const schedule = mergeWithCurrent(request, context);
  checkTiming(schedule, current?.schedule);
  const keepsNext = TIMING_FIELDS.every((field) => schedule[field] === current?.schedule[field]);
  const originMs = originOf(schedule, current, nowMs);
  const isRestart = current === undefined || schedule.startAtMs !== current.schedule.startAtMs;
  const mayFireNow =
    isRestart && originMs !== undefined && originMs > (current?.lastFiredAtMs ?? 0);
  const findOccurrence = mayFireNow ? firstOccurrence : occurrenceAfter;
  const nextAtMs = schedule.paused ? undefined : findOccurrence({ ...schedule, originMs }, nowMs);
  if (nextAtMs === undefined && schedule.cron !== "") {
    const everFires = nextOccurrence(schedule.cron, schedule.timezone, nowMs) !== undefined;
    requireThat(everFires, "cron", "never fires");
  }
  return { schedule, nextAtMs, originMs, keepsNext: keepsNext || undefined };
}

/** The requested schedule, with the current values of the fields that it omits. */
function mergeWithCurrent(
  request: PutScheduleRequest,
  { template, current, owner }: PutContext,
): Schedule {
  const { name, cron, timezone, clear } = request;
  const previous = current?.schedule;
  const everyMs = request.everyMs ?? (cron === "" ? previous?.everyMs : undefined);
  requireThat(cron !== "" || everyMs !== undefined, "cron", "is missing: set cron or everyMs");
  requireThat(cron === "" || everyMs === undefined, "everyMs", "cannot be combined with cron");
  return {
    name,
    cron: cron === "" ? "" : cronToStore(cron, previous?.cron),
    everyMs,
    timezone: timezone === "" ? "UTC" : timezone,
    startAtMs: request.startAtMs ?? (clear?.startAt === true ? undefined : previous?.startAtMs),
    endAtMs: request.endAtMs ?? (clear?.endAt === true ? undefined : previous?.endAtMs),
    limit: request.limit ?? (clear?.limit === true ? undefined : previous?.limit),
    ...template,
    paused: request.paused || (request.resume !== true && current?.pausedByOperator === true),
    misfire: request.misfire === MisfirePolicy.SKIP ? MisfirePolicy.SKIP : MisfirePolicy.ONCE,
    owner: owner ?? previous?.owner,
  };
}

/**
 * Accepts an end time in the past, and any value that is already stored, because an application that declares
 * the schedule must still be able to start.
 */
function checkTiming(schedule: Schedule, previous: Schedule | undefined): void {
  const { minEveryMs, maxEveryMs, occurrences } = SCHEDULE_LIMITS;
  const {
    timezone,
    everyMs = minEveryMs,
    startAtMs = 0,
    endAtMs = LATEST_MS,
    limit = 1,
  } = schedule;
  const isInRange = everyMs >= minEveryMs && everyMs <= maxEveryMs;
  requireThat(isInRange, "everyMs", `must be ${minEveryMs} to ${maxEveryMs} (ten years)`);
  const isKnownZone = timezone === "UTC" || timezone === previous?.timezone;
  requireThat(isKnownZone || isNativeZone(timezone), "timezone", TIME_ZONE_RULE);
  if (timezone !== previous?.timezone || schedule.cron !== previous.cron)
    requireUnambiguousZone(timezone);
  for (const field of ["startAt", "endAt"] as const) {
    const atMs = schedule[`${field}Ms`] ?? 0;
    if (atMs !== previous?.[`${field}Ms`]) requirePlausibleTime(field, atMs);
    requireThat(atMs <= LATEST_MS, field, "must not be after 9999");
  }
  requireThat(endAtMs >= startAtMs, "endAt", "must not be before startAt");
  requireThat(limit >= 1 && limit <= occurrences, "limit", `must be 1 to ${occurrences}`);
}

/** A changed interval is counted from the last occurrence, so that an edit causes no extra run. */
function originOf(
  { everyMs, startAtMs }: Schedule,
  current: ScheduleRecord | undefined,
  nowMs: number,
): number | undefined {
  if (everyMs === undefined) return undefined;
  if (startAtMs !== undefined) return startAtMs;
  const { schedule, originMs = Infinity, lastFiredAtMs = nowMs } = current ?? {};
  return schedule?.everyMs === everyMs && originMs <= nowMs ? originMs : lastFiredAtMs;
}

/** The task that each occurrence submits. @throws QueueError "invalid_field", "unknown_type" */
export async function defineTemplate(
  request: SubmitTaskRequest | undefined,
  templates: TaskTemplates,
  stored?: Schedule,
): Promise<Template> {
  if (request === undefined) {
    throw new QueueError("invalid_field", "task is required", { field: "task" });
  }
  const { id, delayMs, runAtMs, idempotencyKey, after, data, debounce } = request;
  const unsupported = "is not supported in a schedule";
  requireThat(debounce === undefined, "task.debounce", `${unsupported}: use uniqueKey`);
  requireThat(request.matchesFinished !== true, "task.matchesFinished", `${unsupported}: omit it`);
  const perOccurrence = {
    id: id !== "",
    delayMs: delayMs !== undefined,
    runAt: runAtMs !== undefined,
    idempotencyKey: idempotencyKey !== "",
  };
  for (const [field, isSet] of Object.entries(perOccurrence)) {
    requireThat(!isSet, `task.${field}`, "cannot be set: each occurrence has its own");
  }
  const afterRule = `${unsupported}: every occurrence would depend on the same tasks`;
  requireThat(after.length === 0, "task.after", afterRule);
  const { dataBytes } = SCHEDULE_LIMITS;
  const sizeRule = `must have at most ${dataBytes} bytes as JSON`;
  requireThat(Buffer.byteLength(data) <= dataBytes, "task.data", sizeRule);
  const placeholderRule =
    "is the placeholder for a value that could not be decrypted: supply the value";
  requireThat(!isPlaceholder(data), "task.data", placeholderRule);
  requireThat(
    !Object.values(request.metadata).some(isPlaceholder),
    "task.metadata",
    placeholderRule,
  );
  try {
    const definition = await templates.define({ ...request, id: ulid() });
    return {
      task: { ...definition, id: "", createdAtMs: 0, runAtMs: 0 },
      ownOptions: ownOptionsOf(request, definition, stored, templates),
    };
  } catch (error) {
    if (!(error instanceof QueueError) || error.field === undefined) throw error;
    throw new QueueError(error.code, error.message, { field: `task.${error.field}`, cause: error });
  }
}
