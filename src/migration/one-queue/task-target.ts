// Imports jobs as tasks for taskmesh handlers, and job schedulers as schedules. A dry run predicts the responses.
import { isDeepStrictEqual } from "node:util";
import type { WorkersJson } from "../../contract/resources/cluster.js";
import type { BatchJson, BatchResult, ProblemJson } from "../../contract/resources/responses.js";
import type { ScheduleJson } from "../../contract/resources/schedule.js";
import { BUILTIN_TYPE_NAMES, isExternalWorker } from "../../contract/input/identifiers.js";
import { submission } from "../../gateway/submissions/submission-schema.js";
import { SCHEDULE_LIMITS, SUBMISSION_LIMITS } from "../../contract/input/request-limits.js";
import {
  type GatewayClient,
  gatewayProblem,
  type JsonObject,
  unreachableError,
  objectOf,
  objectsOf,
  textOf,
} from "../../tooling/gateway-client.js";
import { exitLineOf } from "../../tooling/exit.js";
import type { MeshAccess } from "../mesh/mesh-access.js";
import type { StoredScheduler } from "../redis/redis-format.js";
import { taskOfJob, type TranslationOptions } from "./bullmq-job.js";
import { type ScheduleDraft, scheduleOfScheduler } from "./bullmq-scheduler.js";
import {
  type LeftBehind,
  leftBehind,
  PAYLOAD_HIDDEN_REASON,
  rejectIfChanged,
  TASK_REMOVED_REASON,
  type BullJob,
  type Outcome,
  type SchedulerOutcome,
  type Target,
} from "./target.js";
import { maxBodyBytes } from "../../platform/config/scheduling-schema.js";

const BATCH_TIMEOUT_MS = 75_000;
/** A server that rejects a large body may close the connection before its 413 can be read. */
const CLOSED_CODES: readonly unknown[] = ["EPIPE", "ECONNRESET", "UND_ERR_SOCKET"];
/** A shorter body fits in the socket buffers, so its size cannot explain a closed connection. */
const LARGE_BODY_LENGTH = 65_536;

/** The mesh holds an equal schedule, unless it is left behind. */
type Receipt = Pick<ScheduleJson, "createdAt" | "startAt"> | LeftBehind;

interface Settings extends MeshAccess, TranslationOptions {
  readonly dryRun?: boolean;
}

export class TaskTarget implements Target {
  readonly #settings: Settings;
  /** The types that an example handler would run. */
  #exampleTypes = new Set<unknown>();
  #handledTypes = new Set<unknown>();

  constructor(settings: Settings) {
    this.#settings = settings;
  }

  async prepare(): Promise<void> {
    const { gateway } = this.#settings;
    const workers = objectsOf((await gateway.call<WorkersJson>("/workers")).workers);
    this.#handledTypes = new Set(workers.flatMap(({ types }) => types));
    // The gateway lists a node's types, but not whether their handlers are built in.
    const own = workers.flatMap(({ id, types }) => (isExternalWorker(id) ? types : []));
    this.#exampleTypes = new Set(BUILTIN_TYPE_NAMES.filter((name) => !own.includes(name)));
  }

  async importJobs(jobs: readonly BullJob[]): Promise<ReadonlyMap<BullJob, Outcome>> {
    const { gateway, dryRun } = this.#settings;
    const outcomes = new Map<BullJob, Outcome>();
    const drafts = jobs.flatMap((job) => {
      const draft =
        this.#rejectExample(this.#settings.type ?? job.job.name) ?? taskOfJob(job, this.#settings);
      if (draft.kind === "task") return [{ job, ...draft }];
      outcomes.set(job, draft);
      return [];
    });
    const tasks = drafts.map(({ body }) => body);
    const rejections =
      dryRun === true
        ? tasks.map((task) => this.#predictRejection(task))
        : await submit(gateway, tasks);
    for (const [at, { job, losses }] of drafts.entries())
      outcomes.set(job, rejections[at] ?? { kind: "imported", losses });
    return outcomes;
  }

  async importScheduler(scheduler: StoredScheduler, next?: BullJob): Promise<SchedulerOutcome> {
    const draft = scheduleOfScheduler(scheduler, next, this.#settings);
    if (draft.kind === "left") return draft;
    const receipt =
      this.#rejectExample(textOf(draft.body.task["type"])) ??
      (await checkSchedule(this.#settings.gateway, draft)) ??
      (await this.#createSchedule(draft));
    if ("reason" in receipt) return receipt;
    // A schedule fires from its `startAt`, or else from just after its creation.
    const startAt = receipt.startAt ?? draft.body.startAt;
    const firesFromMs = startAt ? Date.parse(startAt) : Date.parse(receipt.createdAt) + 1;
    const needsTask = next !== undefined && draft.nextAtMs < firesFromMs;
    const nextJob = needsTask ? (await this.importJobs([next])).get(next) : undefined;
    return { kind: "imported", losses: draft.losses, nextJob };
  }

  async #createSchedule({ name, body }: ScheduleDraft): Promise<Receipt> {
    const { gateway, dryRun } = this.#settings;
    const predicted = { createdAt: new Date().toISOString(), startAt: null };
    if (dryRun === true) return this.#predictRejection(body.task) ?? predicted;
    const options = { method: "PUT", body, accept: [413, 422] } as const;
    const response = await gateway.call<ScheduleJson | ProblemJson>(`/schedules/${name}`, options);
    return "cron" in response ? response : rejectionOf(response);
  }

  #predictRejection(task: JsonObject): LeftBehind | undefined {
    const { config } = this.#settings;
    const { type, runAt } = task;
    const issue = submission.safeParse(task).error?.issues[0];
    if (issue !== undefined) return leftBehind(`${issue.path.join(".")}: ${issue.message}`);
    if (Number(runAt) > Date.now() + SUBMISSION_LIMITS.aheadMs) {
      return leftBehind("runAt must be within ten years");
    }
    const maxBytes = maxBodyBytes(config.limits);
    if (dataBytes(task) > maxBytes) {
      return leftBehind(`data exceeds limits.bodyBytes (${maxBytes})`);
    }
    if (!config.tasks.acceptUnknownTypes && !this.#handledTypes.has(type)) {
      return leftBehind(`no worker handles type "${textOf(type)}"; start one or pass --type`);
    }
    return undefined;
  }

  #rejectExample(type: string): LeftBehind | undefined {
    if (!this.#exampleTypes.has(type)) return undefined;
    return leftBehind(
      `"${type}" is a built-in type; start your own worker for it, or pass another --type`,
    );
  }
}

/** Returns undefined if the schedule still has to be created. */
async function checkSchedule(
  gateway: GatewayClient,
  { name, body }: ScheduleDraft,
): Promise<Receipt | undefined> {
  if (dataBytes(body.task) > SCHEDULE_LIMITS.dataBytes) {
    return leftBehind(`data exceeds the limit for schedules (${SCHEDULE_LIMITS.dataBytes} bytes)`);
  }
  const existing = await gateway.call<ScheduleJson | ProblemJson>(`/schedules/${name}`, {
    accept: [404],
  });
  if (!("cron" in existing)) return undefined;
  const { task } = existing;
  if (task.payloadHidden === true) return leftBehind(PAYLOAD_HIDDEN_REASON);
  const fields = [
    ...differences({ ...body }, existing, ["cron", "timezone", "everyMs", "endAt"]),
    // These values depend on how far the scheduler has advanced, so only their presence is compared.
    ...(["startAt", "limit"] as const).filter((field) => field in body && existing[field] === null),
    ...differences(body.task, task, Object.keys(body.task)),
  ];
  if (fields.length === 0) return existing;
  return leftBehind(
    `schedule ${name} exists with different ${fields.join(", ")}; delete it to import again`,
  );
}

/** Halves a batch that exceeds a limit of the gateway or a proxy. Idempotency keys make resending safe. */
async function submit(
  gateway: GatewayClient,
  tasks: readonly JsonObject[],
): Promise<(LeftBehind | undefined)[]> {
  if (tasks.length === 0) return [];
  const results = await postBatch(gateway, JSON.stringify(tasks));
  if (Array.isArray(results))
    return tasks.map((task, at) => verifyCopy(task, results[at] ?? { error: {} }));
  if (tasks.length === 1) return [results];
  const half = Math.ceil(tasks.length / 2);
  const first = await submit(gateway, tasks.slice(0, half));
  return [...first, ...(await submit(gateway, tasks.slice(half)))];
}

/** Returns the result of each item, or a rejection that a smaller batch may avoid. */
async function postBatch(
  gateway: GatewayClient,
  body: string,
): Promise<BatchResult[] | LeftBehind> {
  try {
    const response = await gateway.fetch(`${gateway.url}/tasks/batch`, {
      method: "POST",
      headers: { "content-type": "application/json" },
      body,
      signal: AbortSignal.timeout(BATCH_TIMEOUT_MS),
    });
    if (response.ok) return [...objectsOf(((await response.json()) as BatchJson).results)];
    const problem = await gatewayProblem(response);
    if (response.status !== 413 && response.status !== 422) throw problem;
    return leftBehind(`rejected: ${problem.exitLine}`);
  } catch (error) {
    if (exitLineOf(error) !== undefined) throw error;
    const { code } = objectOf(objectOf(error)["cause"]);
    if (body.length < LARGE_BODY_LENGTH || !CLOSED_CODES.includes(code))
      throw unreachableError(gateway.url, error);
    return leftBehind(
      "connection closed during the upload; check limits.batchBodyBytes and any proxy's limit",
    );
  }
}

/** A known idempotency key returns the task of an earlier import, and the job may have changed since then. */
function verifyCopy(sent: JsonObject, result: BatchResult): LeftBehind | undefined {
  if (!("task" in result)) return rejectionOf(result.error);
  const { task } = result;
  if (task.payloadHidden === true) return leftBehind(PAYLOAD_HIDDEN_REASON);
  const fields = differences(sent, task, ["type", "data", "queue"]);
  // Retries change the remaining fields once the task has started.
  if (task.attempts === 0) {
    fields.push(...differences(sent, task, ["priority", "maxAttempts"]));
    const earlyMs = Number(sent["runAt"] ?? 0) - Date.parse(textOf(task.runAt));
    const isDelayed = task.status === "scheduled";
    if (earlyMs > 0 || (earlyMs < 0 && isDelayed)) fields.push("runAt");
  }
  return rejectIfChanged(fields);
}

function differences(sent: JsonObject, actual: JsonObject, fields: readonly string[]): string[] {
  // Compare what was on the wire: JSON.stringify writes -0 as 0.
  const wire = objectOf(JSON.parse(JSON.stringify(sent)));
  return fields.filter((field) => field in wire && !isDeepStrictEqual(wire[field], actual[field]));
}

function dataBytes({ data }: JsonObject): number {
  return Buffer.byteLength(JSON.stringify(data));
}

function rejectionOf({ code, detail }: ProblemJson): LeftBehind {
  if (code === "gone") return leftBehind(TASK_REMOVED_REASON);
  return leftBehind(`rejected: ${textOf(detail)}`);
}
