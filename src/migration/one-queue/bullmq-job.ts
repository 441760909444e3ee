// Translates a BullMQ job into a task submission.
import { createHash } from "node:crypto";
import { jsonFaultOf } from "../../contract/input/json-text.js";
import { SUBMISSION_LIMITS as MAX } from "../../contract/input/request-limits.js";
import { isPlain } from "../../contract/input/text-rule.js";
import { type JsonObject, objectOf } from "../../tooling/gateway-client.js";
import type { BullJob } from "../redis/bullmq-source.js";
import { tryParse } from "../../contract/jobs.js";

const MAX_KEY_LENGTH = 200;
export const FLOW_REASON = "part of a flow; let BullMQ finish it";

export interface TranslationOptions {
  /** The BullMQ queue, including its key prefix. */
  readonly source: string;
  readonly queue: string;
  /** Overrides the job name as the task type. */
  readonly type: string | undefined;
  /** Whether to translate a job that a task can only approximate. */
  readonly allowLosses: boolean;
}

/** Why a job or scheduler stays in BullMQ. */
export interface LeftBehind {
  readonly kind: "left";
  readonly reason: string;
}

export interface TaskDraft {
  readonly kind: "task";
  readonly body: JsonObject;
  /** The parts of the job that the task lacks. */
  readonly losses: readonly string[];
}

/** The fields shared by jobs and scheduler templates. */
interface Template {
  readonly name: string;
  /** JSON text. */
  readonly data: string | undefined;
  readonly options: JsonObject;
  readonly attemptsMade: number;
  readonly metadata: Readonly<Record<string, string | undefined>>;
  readonly losses: readonly string[];
}

export function taskOfJob(job: BullJob, translation: TranslationOptions): TaskDraft | LeftBehind {
  const { name = "", data, opts, timestamp = "", priority, progress = "0" } = job.fields;
  const options = parseOptions(opts);
  if (options === undefined) return leftBehind("opts is not valid JSON");
  const blocker = importBlockerOf(job, options);
  if (blocker !== undefined) return blocker;
  const template: Template = {
    name,
    data,
    // changePriority() updates the hash field and leaves the options as they were.
    options: { ...options, priority: priority ?? options["priority"] },
    attemptsMade: attemptsMadeOf(job),
    metadata: { "bullmq-id": job.id, "bullmq-deduplication": job.fields["deid"] },
    losses: [...(progress === "0" ? [] : ["progress"]), ...(job.logLines === 0 ? [] : ["logs"])],
  };
  const task = taskOfTemplate(template, translation);
  if (task.kind === "left") return task;
  // The idempotency key lasts for 24 hours, and the unique key until the task finishes.
  const key = importKeyOf(translation.source, job.id, timestamp);
  return {
    ...task,
    body: { ...task.body, runAt: job.runAtMs, idempotencyKey: key, uniqueKey: key },
  };
}

/** Returns the reason why a job cannot be imported in any form, if there is one. */
export function importBlockerOf(job: BullJob, options: JsonObject): LeftBehind | undefined {
  const { parentKey, defa, rjk } = job.fields;
  if (parentKey !== undefined || job.hasChildren) return leftBehind(FLOW_REASON);
  if (job.hasSuccessor)
    return leftBehind("a deduplicated job is waiting for it; let BullMQ finish it");
  if (job.state === "failed") return undefined;
  if (defa !== undefined) return leftBehind("marked to fail; let BullMQ finish it");
  if (options["repeat"] !== undefined && rjk === undefined) {
    return leftBehind("repeats without a scheduler; recreate it with upsertJobScheduler");
  }
  return undefined;
}

/**
 * BullMQ releases before 5 wrote `attemptsMade` instead of `atm`. A failed job gets all of its attempts back.
 */
export function attemptsMadeOf({ state, fields: { attemptsMade, atm } }: BullJob): number {
  return state === "failed" ? 0 : Number(attemptsMade ?? atm ?? 0);
}

export function rejectAsLossy(losses: readonly string[]): LeftBehind {
  return leftBehind(`would lose its ${losses.join(" and ")}; pass --allow-lossy to accept that`);
}

export function taskOfTemplate(
  template: Template,
  translation: TranslationOptions,
): TaskDraft | LeftBehind {
  const { name, options, attemptsMade } = template;
  const data = template.data || "{}";
  const fault = jsonFaultOf(data);
  if (fault !== undefined) return leftBehind(`data ${fault.problem}`);

  const losses = [...template.losses];
  const attempts = Math.max(1, Math.ceil(Number(options["attempts"] ?? 1)) - attemptsMade);
  if (attempts > MAX.attempts) losses.push(`attempts above ${MAX.attempts}`);
  const { backoff, loss } = backoffOf(options["backoff"], attemptsMade);
  if (loss !== undefined && attempts > 1) losses.push(loss);
  const metadata: Record<string, string> = {};
  const labels = { ...template.metadata, "bullmq-name": translation.type && name };
  for (const [label, text = ""] of Object.entries(labels)) {
    if (text.length > MAX.metadataLength || !isPlain(text)) losses.push(`${label} metadata`);
    else if (text !== "") metadata[label] = text;
  }
  if (losses.length > 0 && !translation.allowLosses) return rejectAsLossy(losses);

  const body = {
    type: translation.type ?? name,
    data: JSON.parse(data) as unknown,
    queue: translation.queue,
    priority: priorityOf(options["priority"]),
    maxAttempts: Math.min(MAX.attempts, attempts),
    backoff,
    metadata,
  };
  return { kind: "task", body, losses };
}

/** BullMQ reuses IDs after a queue is obliterated; the timestamp distinguishes those jobs. */
export function importKeyOf(source: string, id: string, timestamp: string): string {
  const key = `bullmq:${source}:${id}:${timestamp}`;
  if (key.length <= MAX_KEY_LENGTH && isPlain(key)) return key;
  return `bullmq:${createHash("sha256").update(key).digest("hex")}`;
}

/** BullMQ runs jobs without a priority first, then 1, 2 and so on. Each doubling is one level lower. */
export function priorityOf(priority: unknown): number {
  const value = Number(priority ?? 0);
  return value > 0 ? Math.max(0, 4 - Math.floor(Math.log2(value))) : 5;
}

/** Sets every field, because BullMQ's defaults (no delay, no jitter) differ from the mesh's. */
function backoffOf(option: unknown, attemptsMade: number): { backoff?: JsonObject; loss?: string } {
  const settings: JsonObject = typeof option === "number" ? { delay: option } : objectOf(option);
  const { type = "fixed", delay, jitter } = settings;
  if (type !== "fixed" && type !== "exponential") return { loss: "custom backoff strategy" };
  const firstMs = Math.max(0, Math.round(Number(delay ?? 0)));
  // The task counts attempts from 1 again, so it starts at the delay that the job had reached.
  const nextMs = type === "exponential" && firstMs > 0 ? firstMs * 2 ** attemptsMade : firstMs;
  const maxMs = MAX.attemptMs;
  const backoff = { type, delayMs: Math.min(nextMs, maxMs), maxMs, jitter: jitter ?? 0 };
  return nextMs > maxMs ? { backoff, loss: "backoff above 24 hours" } : { backoff };
}

/** Returns undefined for invalid JSON. */
export function parseOptions(text: string | undefined): JsonObject | undefined {
  const value = tryParse(text || "{}");
  return value === undefined ? undefined : objectOf(value);
}

export function leftBehind(reason: string): LeftBehind {
  return { kind: "left", reason };
}
