// Translates a BullMQ job scheduler, or a BullMQ 5 repeatable job, into a schedule.
import { createHash } from "node:crypto";
import { isDeepStrictEqual } from "node:util";
import { isName } from "../../contract/input/identifiers.js";
import { SCHEDULE_LIMITS } from "../../contract/input/request-limits.js";
import { tryParse } from "../../contract/jobs.js";
import { cronToStore, nextOccurrence, requireUnambiguousZone } from "../../queue/schedules/cron.js";
import { messageOf } from "../../tooling/exit.js";
import { type JsonObject, objectOf, textOf } from "../../tooling/gateway-client.js";
import { hashOf, type StoredScheduler } from "../redis/redis-format.js";
import { taskOfJob, taskOfTemplate, type TranslationOptions } from "./bullmq-job.js";
import { type BullJob, type LeftBehind, leftBehind } from "./target.js";

/** The resolution of cron. */
const SECOND_MS = 1_000;
/** A next job that is due within this time might be due before its schedule exists. */
const HANDOVER_MS = 60_000;

interface Timing {
  readonly cron?: string;
  readonly timezone?: string;
  readonly everyMs?: number;
}

interface ScheduleLimits {
  readonly startAt?: string;
  readonly endAt?: string;
  readonly limit?: number;
}

export interface ScheduleDraft {
  readonly kind: "schedule";
  readonly name: string;
  readonly body: Timing & ScheduleLimits & { readonly task: JsonObject };
  readonly losses: readonly string[];
  /** The scheduler's next job needs a task, unless the schedule fires at this time. */
  readonly nextAtMs: number;
}

export function scheduleOfScheduler(
  scheduler: StoredScheduler,
  nextJob: BullJob | undefined,
  translation: TranslationOptions,
): ScheduleDraft | LeftBehind {
  const { id } = scheduler;
  const fields = hashOf(scheduler.hash);
  const nextMs = Number(scheduler.nextMs);
  // A repeatable job has no iteration count. Its data and options exist only in its next job.
  if (nextJob === undefined && fields["ic"] === undefined) {
    return leftBehind(
      "its next job, which holds its data, is missing; recreate it with upsertJobScheduler",
    );
  }
  // BullMQ copies the options from job to job, and the data too if the scheduler stores none.
  const jobFields = hashOf(nextJob?.stored.hash);
  const parsed = tryParse((jobFields["opts"] ?? fields["opts"]) || "{}");
  if (parsed === undefined) return leftBehind("opts is not valid JSON");
  const options = objectOf(parsed);
  const { name = "", data } = { ...jobFields, ...fields };
  const repeat: JsonObject = { ...objectOf(options["repeat"]), ...fields };

  // Whether the scheduler's score includes the offset depends on the BullMQ release.
  const dueMs = [nextMs, nextMs + Number(repeat["offset"] ?? 0)].find(
    (atMs) => Math.abs(atMs - (nextJob?.dueAtMs ?? atMs)) < SECOND_MS,
  );
  const resolutionMs = patternOf(repeat) === "" ? 1 : SECOND_MS;
  const nextAtMs = Math.floor((dueMs ?? nextMs) / resolutionMs) * resolutionMs;
  const timing = timingOf(repeat, nextAtMs, Number(options["delay"]) > 0, translation.timezone);
  if ("kind" in timing) return timing;

  const metadata = { "bullmq-scheduler": id };
  const task = taskOfTemplate(
    { name, data, opts: options, attemptsMade: 0, metadata, losses: [] },
    translation,
  );
  if (task.kind === "left") return task;
  const nextTask = nextJob && taskOfJob(nextJob, translation);
  if (nextTask?.kind === "left") return leftBehind(`next job: ${nextTask.reason}`);
  const isEdited = ["data", "priority"].some(
    (field) => nextTask !== undefined && !isDeepStrictEqual(nextTask.body[field], task.body[field]),
  );
  // The schedule would either lose the edit or run that occurrence a second time.
  if (nextJob?.state === "delayed" && (isEdited || dueMs === undefined)) {
    return leftBehind("its next job was edited; let it run, or reset it with upsertJobScheduler");
  }
  // No occurrence replaces an edited job, or one that was promoted to run early.
  const isDetached = nextJob?.state !== "delayed" && (isEdited || nextAtMs > Date.now());
  const isUpcoming = nextJob?.state === "delayed" && nextAtMs > Date.now() + HANDOVER_MS;
  const limits = limitsOf(repeat, timing, nextAtMs, isUpcoming);
  if ("kind" in limits) return limits;
  return {
    kind: "schedule",
    name: nameOf(translation.into, id),
    body: { ...timing, ...limits, task: task.body },
    losses: [...new Set([...task.losses, ...(nextTask?.losses ?? [])])],
    nextAtMs: isDetached ? 0 : nextAtMs,
  };
}

/**
 * Returns the start, end and run limit of the schedule. With an interval, a limit or a future start, the time
 * of the first occurrence matters, so `startAt` is set.
 * @param isUpcoming whether the first occurrence replaces the next job; otherwise that job becomes a task
 */
function limitsOf(
  repeat: JsonObject,
  { everyMs }: Timing,
  nextAtMs: number,
  isUpcoming: boolean,
): ScheduleLimits | LeftBehind {
  const endMs = parseTimeMs(repeat["endDate"]);
  const end = endMs > 0 ? { endAt: new Date(endMs).toISOString() } : {};
  const total = Number(repeat["limit"]) || Infinity;
  if (everyMs === undefined && total === Infinity && parseTimeMs(repeat["startDate"]) <= Date.now())
    return end;
  const startMs = isUpcoming ? nextAtMs : nextAtMs + (everyMs ?? 1);
  // BullMQ's count includes the next job.
  const limit = total - Number(repeat["ic"] ?? repeat["count"] ?? 1) + (isUpcoming ? 1 : 0);
  if (limit < 1 || (endMs > 0 && endMs < startMs)) {
    return leftBehind(
      "it has no runs left after its next job; let that run, or remove the scheduler",
    );
  }
  return { startAt: new Date(startMs).toISOString(), ...end, ...(limit < Infinity && { limit }) };
}

/** Milliseconds since the epoch, or 0 if the option is not set. */
function parseTimeMs(option: unknown): number {
  return Number(textOf(option)) || Date.parse(textOf(option)) || 0;
}

function patternOf(repeat: JsonObject): string {
  // BullMQ reads "?" as "*". A schedule would take it for Quartz's notation.
  return textOf(repeat["pattern"] ?? repeat["cron"]).replaceAll("?", "*");
}

/** @param isOccurrence false if `nextAtMs` may be the extra run requested by `immediately` */
function timingOf(
  repeat: JsonObject,
  nextAtMs: number,
  isOccurrence: boolean,
  defaultZone: string | undefined,
): Timing | LeftBehind {
  if (Number(repeat["nthDayOfWeek"]) > 0)
    return leftBehind("schedules do not support nthDayOfWeek");
  const pattern = patternOf(repeat);
  if (pattern === "") {
    const everyMs = Number(repeat["every"]);
    const { minEveryMs, maxEveryMs } = SCHEDULE_LIMITS;
    if (Number.isInteger(everyMs) && everyMs >= minEveryMs && everyMs <= maxEveryMs)
      return { everyMs };
    return leftBehind(`every must be a whole number from ${minEveryMs} ms to ten years`);
  }

  const ownZone = repeat["utc"] === true ? "UTC" : textOf(repeat["tz"]);
  const timezone = ownZone || (defaultZone ?? "UTC");
  let firstMs: number | undefined;
  try {
    requireUnambiguousZone(timezone);
    firstMs = nextOccurrence(cronToStore(pattern, undefined), timezone, nextAtMs - 1);
  } catch (error) {
    return leftBehind(messageOf(error));
  }
  if (firstMs === undefined) return leftBehind(`"${pattern}" never fires`);
  // A mismatch reveals a wrong guess of the zone, a custom repeat strategy or another cron dialect.
  const isZoneChosen = ownZone === "" && defaultZone !== undefined;
  if (isOccurrence && !isZoneChosen && firstMs !== nextAtMs) {
    const hint =
      ownZone === "" ? "pass your workers' zone as --timezone" : "create the schedule manually";
    const next = new Date(nextAtMs).toISOString();
    return leftBehind(`its next run (${next}) does not match "${pattern}" in ${timezone}; ${hint}`);
  }
  return { cron: pattern, timezone };
}

/** Returns the schedule's name. It is deterministic, so that a second import finds the schedule. */
function nameOf(queue: string, id: string): string {
  const name = `${queue}.${id}`;
  if (isName(name)) return name;
  const sanitized = name.replace(/[^A-Za-z0-9._-]/g, "-").slice(0, 50);
  return `${sanitized}-${createHash("sha256").update(name).digest("hex").slice(0, 12)}`;
}
