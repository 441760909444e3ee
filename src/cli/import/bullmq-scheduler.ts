// Translates a BullMQ job scheduler, or a BullMQ 5 repeatable job, into a schedule.
import { createHash } from "node:crypto";
import { isDeepStrictEqual } from "node:util";
import { isName } from "../../contract/input/identifiers.js";
import { cronToStore, nextOccurrence } from "../../queue/schedules/cron.js";
import { type JsonObject, objectOf, textOf } from "../connect/gateway-client.js";
import {
  type Left,
  left,
  parseOptions,
  type TaskDraft,
  taskOfJob,
  taskOfTemplate,
  type Translation,
} from "./bullmq-job.js";
import type { BullScheduler } from "./bullmq-source.js";

/** The resolution of cron. */
const SECOND_MS = 1_000;

export interface ScheduleDraft {
  readonly kind: "schedule";
  readonly name: string;
  readonly body: { readonly cron: string; readonly timezone: string; readonly task: JsonObject };
  readonly losses: readonly string[];
  /** The scheduler's next job, to be submitted unless the schedule fires at `nextAtMs`. */
  readonly nextTask: TaskDraft | undefined;
  readonly nextAtMs: number;
}

interface Timing {
  readonly kind: "timing";
  readonly cron: string;
  readonly timezone: string;
}

/** @param timezone for patterns without `tz`, which BullMQ evaluates in each worker's local zone */
export function scheduleOfScheduler(
  scheduler: BullScheduler,
  translation: Translation,
  timezone: string | undefined,
): ScheduleDraft | Left {
  const { id, fields, nextJob, nextMs } = scheduler;
  // A repeatable job has no iteration count. Its data and options exist only in its next job.
  if (nextJob === undefined && fields["ic"] === undefined) {
    return left(
      "its next job, which holds its data, is missing; recreate it with upsertJobScheduler",
    );
  }
  // BullMQ copies the options from job to job, and the data too if the scheduler stores none.
  const options = parseOptions(nextJob?.fields["opts"] ?? fields["opts"]);
  if (options === undefined) return left("opts is not valid JSON");
  const { name = "", data } = { ...nextJob?.fields, ...fields };
  const repeat: JsonObject = { ...objectOf(options["repeat"]), ...fields };

  // Whether the scheduler's score includes the offset depends on the BullMQ release.
  const dueMs = [nextMs, nextMs + Number(repeat["offset"] ?? 0)].find(
    (atMs) => Math.abs(atMs - (nextJob?.runAtMs ?? atMs)) < SECOND_MS,
  );
  const nextAtMs = Math.floor((dueMs ?? nextMs) / SECOND_MS) * SECOND_MS;
  const timing = timingOf(repeat, nextAtMs, Number(options["delay"]) > 0, timezone);
  if (timing.kind === "left") return timing;

  const metadata = { "bullmq-scheduler": id };
  const task = taskOfTemplate(
    { name, data, options, attemptsMade: 0, metadata, losses: [] },
    translation,
  );
  if (task.kind === "left") return task;
  const nextTask = nextJob && taskOfJob(nextJob, translation);
  if (nextTask?.kind === "left") return left(`next job: ${nextTask.why}`);
  const isEdited = ["data", "priority"].some(
    (field) => nextTask !== undefined && !isDeepStrictEqual(nextTask.body[field], task.body[field]),
  );
  // The schedule would either lose the edit or run that occurrence a second time.
  if (nextJob?.state === "delayed" && (isEdited || dueMs === undefined)) {
    return left("its next job was edited; let it run, or reset it with upsertJobScheduler");
  }
  return {
    kind: "schedule",
    name: nameOf(translation.queue, id),
    body: { cron: timing.cron, timezone: timing.timezone, task: task.body },
    losses: [...new Set([...task.losses, ...(nextTask?.losses ?? [])])],
    nextTask,
    // No occurrence stands in for an edited job, or for one that was promoted to run early.
    nextAtMs: nextJob?.state !== "delayed" && (isEdited || nextAtMs > Date.now()) ? 0 : nextAtMs,
  };
}

/** @param isOccurrence false if `nextAtMs` may be the extra run requested by `immediately` */
function timingOf(
  repeat: JsonObject,
  nextAtMs: number,
  isOccurrence: boolean,
  defaultZone: string | undefined,
): Timing | Left {
  const unsupported = ["limit", "endDate", "nthDayOfWeek"].find((option) =>
    Boolean(repeat[option]),
  );
  if (unsupported !== undefined) return left(`schedules do not support ${unsupported}`);
  const start = textOf(repeat["startDate"]);
  if ((Number(start) || Date.parse(start)) > Date.now()) {
    return left("its startDate is in the future; import it after that date");
  }
  const pattern = textOf(repeat["pattern"] ?? repeat["cron"]);
  if (pattern === "") {
    const cron = cronOfEvery(Number(repeat["every"]), nextAtMs);
    if (cron !== undefined) return { kind: "timing", cron, timezone: "UTC" };
    return left(`every ${textOf(repeat["every"])} ms cannot be written as a cron expression`);
  }

  const ownZone = repeat["utc"] === true ? "UTC" : textOf(repeat["tz"]);
  const timezone = ownZone || (defaultZone ?? "UTC");
  let firstMs: number | undefined;
  try {
    firstMs = nextOccurrence(cronToStore(pattern, undefined), timezone, nextAtMs - 1);
  } catch (error) {
    return left(error instanceof Error ? error.message : String(error));
  }
  if (firstMs === undefined) return left(`"${pattern}" never fires`);
  // A mismatch reveals a wrong guess of the zone, a custom repeat strategy or another cron dialect.
  const isZoneChosen = ownZone === "" && defaultZone !== undefined;
  if (isOccurrence && !isZoneChosen && firstMs !== nextAtMs) {
    const remedy =
      ownZone === "" ? "pass your workers' zone as --timezone" : "create the schedule manually";
    const next = new Date(nextAtMs).toISOString();
    return left(`its next run (${next}) does not match "${pattern}" in ${timezone}; ${remedy}`);
  }
  return { kind: "timing", cron: pattern, timezone };
}

/** A UTC cron expression that fires at `atMs`, if the period evenly divides a minute, hour or day. */
export function cronOfEvery(periodMs: number, atMs = 0): string | undefined {
  const seconds = periodMs / SECOND_MS;
  const minutes = seconds / 60;
  const hours = minutes / 60;
  const phase = new Date(atMs % periodMs);
  const [second, minute, hour] = [
    phase.getUTCSeconds(),
    phase.getUTCMinutes(),
    phase.getUTCHours(),
  ];
  const lead = second === 0 ? "" : `${second} `;
  if (divides(seconds, 60)) return `${range(second, 59)}/${seconds} * * * * *`;
  if (divides(minutes, 60)) return `${lead}${range(minute, 59)}/${minutes} * * * *`;
  if (divides(hours, 24)) return `${lead}${minute} ${range(hour, 23)}/${hours} * * *`;
  return hours === 24 ? `${lead}${minute} ${hour} * * *` : undefined;
}

function range(first: number, last: number): string {
  return first === 0 ? "*" : `${first}-${last}`;
}

function divides(count: number, whole: number): boolean {
  return Number.isInteger(count) && count >= 1 && count < whole && whole % count === 0;
}

/** Deterministic, so that a second import finds the schedule. */
function nameOf(queue: string, id: string): string {
  const name = `${queue}.${id}`;
  if (isName(name)) return name;
  const plain = name.replace(/[^A-Za-z0-9._-]/g, "-").slice(0, 50);
  return `${plain}-${createHash("sha256").update(name).digest("hex").slice(0, 12)}`;
}
