// Translates a BullMQ job into a task submission.
import { jsonFaultOf } from "../../contract/input/json-text.js";
import { SUBMISSION_LIMITS as MAX } from "../../contract/input/request-limits.js";
import { isPlain } from "../../contract/input/text-rule.js";
import { type JsonObject, objectOf } from "../../tooling/gateway-client.js";
import { hashOf } from "../redis/redis-format.js";
import { type BullJob, importKeyOf, type LeftBehind, leftBehind, rejectAsLossy } from "./target.js";

export interface TranslationOptions {
  /** The destination queue. */
  readonly into: string;
  /** Overrides the job name as the task type. */
  readonly type?: string;
  /** For patterns without `tz`, which BullMQ evaluates in each worker's local zone. */
  readonly timezone?: string;
  /** Whether to translate a job that a task can only approximate. */
  readonly allowLosses: boolean;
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
  readonly opts: Partial<Record<"attempts" | "backoff" | "priority", unknown>>;
  readonly attemptsMade: number;
  readonly metadata: Readonly<Record<string, string | undefined>>;
  readonly losses: readonly string[];
}

export function taskOfJob(
  { queueKey, job, dueAtMs, stored }: BullJob,
  translation: TranslationOptions,
): TaskDraft | LeftBehind {
  const template: Template = {
    ...job,
    metadata: { "bullmq-id": job.id, "bullmq-deduplication": job.deduplicationId },
    losses: [...(job.progress === 0 ? [] : ["progress"]), ...(stored.logLines > 0 ? ["logs"] : [])],
  };
  const task = taskOfTemplate(template, translation);
  if (task.kind === "left") return task;
  // The idempotency key lasts for 24 hours, and the unique key until the task finishes.
  const key = importKeyOf(queueKey, job.id, hashOf(stored.hash)["timestamp"] ?? "");
  return { ...task, body: { ...task.body, runAt: dueAtMs, idempotencyKey: key, uniqueKey: key } };
}

export function taskOfTemplate(
  template: Template,
  translation: TranslationOptions,
): TaskDraft | LeftBehind {
  const { name, opts, attemptsMade } = template;
  const data = template.data || "{}";
  const fault = jsonFaultOf(data);
  if (fault !== undefined) return leftBehind(`data ${fault.problem}`);

  const losses = [...template.losses];
  const attempts = Math.max(1, Math.ceil(Number(opts.attempts ?? 1)) - attemptsMade);
  if (attempts > MAX.attempts) losses.push(`attempts above ${MAX.attempts}`);
  const { backoff, loss } = backoffOf(opts.backoff, attemptsMade);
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
    queue: translation.into,
    priority: priorityOf(opts.priority),
    maxAttempts: Math.min(MAX.attempts, attempts),
    backoff,
    metadata,
  };
  return { kind: "task", body, losses };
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
