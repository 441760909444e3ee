// Translates what BullMQ stores in Redis into what the BullMQ backend stores in the mesh.
import type { JobProgress, RepeatableOptions } from "bullmq";
import type { Envelope, JobChanges } from "../../sdk/bullmq/job-format.js";
import type { Scheduler } from "../../sdk/bullmq/schedulers.js";
import { optionsOf } from "../redis/redis-format.js";
import {
  attemptsMadeOf,
  type LeftBehind,
  leftBehind,
  importBlockerOf,
  parseOptions,
} from "./bullmq-job.js";
import type { BullJob, BullScheduler } from "../redis/bullmq-source.js";

const NUMERIC_REPEAT_FIELDS = ["every", "limit", "offset", "startDate", "endDate"];
const SECOND_MS = 1_000;
const RECREATE_HINT = "recreate it with upsertJobScheduler";

export interface BackendJob {
  readonly kind: "job";
  readonly envelope: Envelope & { readonly id: string };
  /** JSON text. */
  readonly data: string;
  readonly changes: JobChanges;
  readonly losses: readonly string[];
}

export function backendJobOf(job: BullJob): BackendJob | LeftBehind {
  const { name = "", timestamp, ats, rjk, failedReason, stacktrace } = job.fields;
  const data = job.fields["data"] || "{}";
  const stored = parseOptions(job.fields["opts"]);
  if (stored === undefined) return leftBehind("opts is not valid JSON");
  if (parseOptions(data) === undefined) return leftBehind("data is not valid JSON");
  const { progress = "0" } = job.fields;
  if (parseOptions(progress) === undefined) return leftBehind("progress is not valid JSON");
  const blocker = importBlockerOf(job, stored);
  if (blocker !== undefined) return blocker;

  const opts = optionsOf(stored);
  // changePriority(), changeDelay() and retries update a hash field and leave the options as they were.
  const priority = Number(job.fields["priority"] ?? opts.priority ?? 0);
  const delay = Number(job.fields["delay"] ?? 0);
  const changes: JobChanges = {
    ...(progress !== "0" && { progress: JSON.parse(progress || "0") as JobProgress }),
    ...(job.state === "delayed" && delay !== opts.delay && { delay }),
  };
  const made = attemptsMadeOf(job);
  const started = job.state === "failed" ? 0 : Number(ats ?? made);
  const hasRun = started > 0 || failedReason !== undefined;
  const envelope = {
    id: job.id,
    name,
    opts: priority === (opts.priority ?? 0) ? opts : { ...opts, priority },
    timestamp: Number(timestamp) || 0,
    scheduler: rjk,
    hasChanges: Object.keys(changes).length > 0 || undefined,
    attempts: hasRun ? { made, started, fence: 0, failedReason, stacktrace } : undefined,
  };
  const losses = job.logLines > 0 ? ["logs"] : [];
  return { kind: "job", envelope, data, changes, losses };
}

export interface BackendScheduler {
  readonly kind: "scheduler";
  readonly value: Scheduler;
  readonly nextJob: BullJob;
}

export function backendSchedulerOf(scheduler: BullScheduler): BackendScheduler | LeftBehind {
  const { id, fields, nextMs, nextJob } = scheduler;
  const { name = "", pattern, tz, offset, opts, ic } = fields;
  if (ic === undefined)
    return leftBehind(`BullMQ 6 does not run repeatable jobs; ${RECREATE_HINT}`);
  // The backend advances a scheduler when the job with this ID starts.
  if (nextJob?.id !== `repeat:${id}:${nextMs}`)
    return leftBehind(`it has no next job; unless it has finished, ${RECREATE_HINT}`);
  // Some BullMQ 5 releases store the time without the offset, so later runs would be early.
  const lateMs = (nextJob.runAtMs ?? nextMs) - nextMs;
  if (lateMs >= SECOND_MS && Math.abs(lateMs - Number(offset)) < SECOND_MS)
    return leftBehind(`its offset is stored in an earlier format; ${RECREATE_HINT}`);
  // If the scheduler stores no data, BullMQ copies it from job to job.
  const data = fields["data"] ?? (nextJob.fields["data"] || "{}");
  const template = parseOptions(opts);
  if (template === undefined) return leftBehind("opts is not valid JSON");
  const numbers = NUMERIC_REPEAT_FIELDS.filter((field) => field in fields).map(
    (field) => [field, Number(fields[field])] as const,
  );
  const repeat = {
    name,
    ...(pattern !== undefined && { pattern }),
    ...(tz !== undefined && { tz }),
    ...Object.fromEntries(numbers),
  } as RepeatableOptions;
  const value = { id, repeat, data, template: optionsOf(template), iteration: Number(ic) };
  return { kind: "scheduler", value: { ...value, nextAtMs: nextMs }, nextJob };
}
