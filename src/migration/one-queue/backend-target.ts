// Imports jobs, job schedulers and deduplication IDs for the BullMQ backend, through that backend's modules.
import { isDeepStrictEqual } from "node:util";
import { type Task, TaskStatus } from "../../gen/mesh/v1/task.js";
import { createTaskIdGenerator } from "../../rpc/transport/task-ids.js";
import { claimFor } from "../../sdk/bullmq/adoption.js";
import { edit, hasRevision, isSet, not, when, writeJson, write } from "../../sdk/bullmq/changes.js";
import { Claim } from "../../sdk/bullmq/deduplication.js";
import {
  checkedDelay,
  decodeEnvelope,
  submissionOf,
  writeChanges,
} from "../../sdk/bullmq/job-format.js";
import type { MeshQueue } from "../../sdk/bullmq/mesh-queue.js";
import { readMeta, writeMeta } from "../../sdk/bullmq/queue-settings.js";
import { findScheduler, schedulerVariable } from "../../sdk/bullmq/schedulers.js";
import { hasCode } from "../../sdk/bullmq/session.js";
import { payloadText } from "../../wire/payload.js";
import { type BackendJob, backendJobOf, backendSchedulerOf } from "./backend-format.js";
import { importKeyOf, type LeftBehind, leftBehind, rejectAsLossy } from "./bullmq-job.js";
import type { BullJob, BullQueue, BullScheduler, Deduplication } from "../redis/bullmq-source.js";
import { TASK_REMOVED_REASON, PAYLOAD_HIDDEN_REASON } from "./destination.js";
import type { ImportedScheduler, Outcome, Target } from "./target.js";
import { messageOf } from "../../tooling/exit.js";
import { RESERVED_KEY } from "../mesh/job-numbers.js";
import { COUNTER_KEY } from "../../sdk/bullmq/names.js";

/** The fields of BullMQ's global concurrency and of its global rate limit. */
const LIMIT_FIELDS = [["concurrency"], ["max", "duration"]] as const;
const ID_TAKEN = "its ID belongs to another job in the mesh; let BullMQ finish it";
const NUMBER_TAKEN =
  "the backend has already reserved its ID for new jobs in the mesh; let BullMQ finish it";

const newTaskId = createTaskIdGenerator();

interface Settings {
  readonly allowLosses: boolean;
  readonly dryRun: { readonly maxDataBytes: number } | undefined;
}

interface CheckedJob extends BackendJob {
  readonly runAtMs: number | undefined;
  readonly isNumbered: boolean;
  readonly rank: number;
}

export class BackendTarget implements Target {
  readonly #source: BullQueue;
  readonly #queue: MeshQueue;
  readonly #settings: Settings;
  readonly close: () => Promise<void>;
  #reservedRanges: readonly NumberRange[] = [];
  #deduplications: ReadonlyMap<string, Deduplication> = new Map();

  constructor(source: BullQueue, queue: MeshQueue, settings: Settings) {
    this.#source = source;
    this.#queue = queue;
    this.#settings = settings;
    this.close = queue.session.acquire();
  }

  async prepare(jobIds: ReadonlySet<string>): Promise<void> {
    const source = this.#source;
    const queue = this.#queue;
    const isDryRun = this.#settings.dryRun !== undefined;
    // The numbers of finished jobs are reserved too, because the application may have stored them.
    let last = await source.lastJobNumber();
    for (const id of jobIds) if (this.#isNumericId(id)) last = Math.max(last, Number(id));
    this.#reservedRanges = await reserveNumbers(queue, last, isDryRun);
    if (isDryRun) return;
    queue.recordName();

    const [sourceMeta, current] = await Promise.all([source.meta(), readMeta(queue)]);
    const limits = LIMIT_FIELDS.filter(
      ([field]) => field in sourceMeta && !(field in current),
    ).flat();
    await writeMeta(queue, Object.fromEntries(limits.map((field) => [field, sourceMeta[field]])));

    this.#deduplications = await source.deduplications();
    // An ID with a TTL outlasts its job.
    const orphans = [...this.#deduplications].filter(
      ([, { jobId, expiresAtMs }]) => expiresAtMs !== undefined && !jobIds.has(jobId),
    );
    await Promise.all(
      orphans.map(([id, deduplication]) =>
        this.#claimDeduplicationId(id, deduplication, undefined),
      ),
    );
  }

  async importJobs(jobs: readonly BullJob[]): Promise<ReadonlyMap<BullJob, Outcome>> {
    const checked = jobs.map((job) => [job, this.#check(job)] as const);
    const outcomes = checked.map(
      async ([original, job]) =>
        [original, job.kind === "left" ? job : await this.#import(job)] as const,
    );
    return new Map(await Promise.all(outcomes));
  }

  async importScheduler(original: BullScheduler): Promise<ImportedScheduler | LeftBehind> {
    const queue = this.#queue;
    const scheduler = backendSchedulerOf(original);
    if (scheduler.kind === "left") return scheduler;
    const job = this.#check(scheduler.nextJob);
    if (job.kind === "left") return leftBehind(`next job: ${job.reason}`);
    const { value } = scheduler;
    const variable = schedulerVariable(queue, value.id);
    // Write the scheduler first: a job that started without it would not add its successor.
    const isWritten =
      this.#settings.dryRun === undefined &&
      (await queue.transact([writeJson(variable, value)], { conditions: [not(isSet(variable))] }))
        .applied;
    const current = await findScheduler(queue, value.id);
    if (current !== undefined && !isDeepStrictEqual(current.value, value))
      return leftBehind(
        "the mesh already has a scheduler with this ID; remove the one you do not need",
      );
    const nextJob = await this.#import(job);
    if (nextJob.kind === "imported") return { ...nextJob, nextJob };
    if (isWritten)
      await queue.transact([writeJson(variable, undefined)], {
        conditions: [hasRevision(variable, current?.revision)],
      });
    return leftBehind(`next job: ${nextJob.reason}`);
  }

  #isNumericId(jobId: string): boolean {
    return this.#queue.taskIds.taskIdOf(jobId) !== undefined;
  }

  /** Applies the checks that need no call to the mesh. */
  #check(original: BullJob): CheckedJob | LeftBehind {
    const job = backendJobOf(original);
    if (job.kind === "left") return job;
    const { id, opts } = job.envelope;
    if (job.losses.length > 0 && !this.#settings.allowLosses) return rejectAsLossy(job.losses);
    const isNumbered = this.#isNumericId(id);
    if (
      isNumbered &&
      !this.#reservedRanges.some(({ first, last }) => Number(id) >= first && Number(id) <= last)
    )
      return leftBehind(NUMBER_TAKEN);
    const { runAtMs, state } = original;
    // BullMQ can put a job that has a priority on the wait list, such as one that has stalled.
    const isOnWaitList = state === "waiting" || state === "paused";
    try {
      checkedDelay((runAtMs ?? 0) - Date.now());
      const rank = this.#queue.session.rankOf(isOnWaitList ? 0 : opts.priority);
      return { ...job, runAtMs, isNumbered, rank };
    } catch (error) {
      return leftBehind(messageOf(error));
    }
  }

  /** Sends the task before the first `await`, which keeps the jobs in order. Every step is idempotent. */
  async #import(job: CheckedJob): Promise<Outcome> {
    const queue = this.#queue;
    const { envelope, data, runAtMs, losses } = job;
    const taskId = queue.taskIds.taskIdOf(envelope.id) ?? newTaskId();
    const request = submissionOf(queue.meshName, taskId, envelope, data, !job.isNumbered);
    const encoded = payloadText(request.data);
    const { dryRun } = this.#settings;
    if (dryRun !== undefined) {
      if (Buffer.byteLength(encoded) > dryRun.maxDataBytes)
        return leftBehind(`data exceeds limits.bodyBytes (${dryRun.maxDataBytes})`);
      const existing = (await queue.findTask(queue.jobRef(envelope.id)))?.task;
      return (existing && differenceOf(job, existing)) ?? { kind: "imported", losses };
    }
    // The task ID alone cannot detect a duplicate if the earlier copy was removed when it finished.
    const idempotencyKey = importKeyOf(
      `backend:${this.#source.source}`,
      envelope.id,
      String(envelope.timestamp),
    );
    const submission = {
      ...request,
      runAtMs,
      idempotencyKey,
      matchesFinished: !job.isNumbered || undefined,
    };
    let task: Task | undefined;
    let isListed: boolean;
    try {
      const response = await queue.session.submit(submission);
      const found = response.created
        ? undefined
        : await queue.findTask(queue.taskRef(response.task?.id ?? request.id));
      task = response.created ? response.task : found?.task;
      isListed = found?.externalId !== undefined;
      if (task === undefined) return leftBehind(TASK_REMOVED_REASON);
      const difference = response.created ? undefined : differenceOf(job, task);
      if (difference !== undefined) return difference;
    } catch (error) {
      if (hasCode(error, "gone")) return leftBehind(TASK_REMOVED_REASON);
      if (hasCode(error, "invalid_field", "too_large"))
        return leftBehind(`rejected: ${error.message}`);
      throw error;
    }
    await this.#storeExtras(job, task, isListed);
    return { kind: "imported", losses };
  }

  /**
   * Stores the parts of a job that are outside its task, unless the mesh has newer ones. Listing the task gives it
   * its rank, within which it keeps the order of submission.
   */
  async #storeExtras(
    { envelope, changes, rank }: CheckedJob,
    task: Task,
    isListed: boolean,
  ): Promise<void> {
    const queue = this.#queue;
    const ref = queue.taskRef(task.id);
    const writes = writeChanges(ref, changes).map((change) => {
      const variable = change.kind?.$case === "set" ? change.kind.value.variable : undefined;
      return when(variable === undefined ? [] : [not(isSet(variable))], change);
    });
    if (!isListed) writes.push(edit(ref, { externalId: envelope.id, rank }));
    if (writes.length > 0) await queue.transact(writes);
    const id = envelope.opts.deduplication?.id ?? "";
    const deduplication = this.#deduplications.get(id);
    if (
      deduplication?.jobId === envelope.id &&
      (deduplication.expiresAtMs !== undefined || task.finishedAtMs === undefined)
    )
      await this.#claimDeduplicationId(id, deduplication, task.id);
  }

  /** Claims a deduplication ID for the rest of its TTL, unless a job in the mesh holds it. */
  async #claimDeduplicationId(
    id: string,
    { jobId, expiresAtMs }: Deduplication,
    taskId: string | undefined,
  ): Promise<void> {
    const queue = this.#queue;
    const ttl = expiresAtMs === undefined ? undefined : expiresAtMs - Date.now();
    if (ttl !== undefined && ttl <= 0) return;
    await queue.transact(claimFor(queue, new Claim(queue, id), jobId, taskId, ttl));
  }
}

/**
 * Explains how the task with the job's ID differs from the job. Returns undefined if the task is an exact copy.
 */
function differenceOf(job: CheckedJob, task: Task): LeftBehind | undefined {
  if (task.payloadHidden === true || task.unopened !== undefined)
    return leftBehind(PAYLOAD_HIDDEN_REASON);
  const { envelope, data } = decodeEnvelope(task.data, task.createdAtMs);
  const { name, timestamp, opts, attempts } = job.envelope;
  if (envelope.timestamp !== timestamp || envelope.name !== name) return leftBehind(ID_TAKEN);
  const earlyMs = (job.runAtMs ?? 0) - task.runAtMs;
  const matchesByField = {
    data: JSON.stringify(JSON.parse(data)) === JSON.stringify(JSON.parse(job.data)),
    options: JSON.stringify(envelope.opts) === JSON.stringify(opts),
    attempts: envelope.attempts?.started === attempts?.started,
    // Once the task has started, retries change its due time.
    delay: task.fence > 0 || earlyMs === 0 || (earlyMs < 0 && task.status !== TaskStatus.SCHEDULED),
  };
  const fields = Object.entries(matchesByField).flatMap(([field, equal]) => (equal ? [] : field));
  if (fields.length === 0) return undefined;
  return leftBehind(
    `imported earlier with different ${fields.join(", ")}; reconcile the two copies manually`,
  );
}

// Reserves the numbers of imported jobs, so that the BullMQ backend never gives one of them to a new job.

export interface NumberRange {
  readonly first: number;
  readonly last: number;
}

/**
 * Raises the queue's counter to `last`, and returns the numbers that imports may use. Any other number may
 * belong to a producer, even if it has no job yet: importing it would make the mesh drop that job as a duplicate.
 */
async function reserveNumbers(
  queue: MeshQueue,
  last: number,
  isDryRun: boolean,
): Promise<readonly NumberRange[]> {
  for (;;) {
    // The counter and the ranges are written together, so a condition on the counter also guards the ranges
    // that are read after it.
    const counter = await queue.read<number>(queue.variable(COUNTER_KEY));
    const reservedRanges =
      (await queue.read<NumberRange[]>(queue.variable(RESERVED_KEY)))?.value ?? [];
    const first = (counter?.value ?? 0) + 1;
    if (last < first) return reservedRanges;
    const ranges = [...reservedRanges, { first, last }];
    if (isDryRun) return ranges;
    const { applied } = await queue.transact(
      [
        write(queue.variable(COUNTER_KEY), { $case: "counter", value: last }),
        writeJson(queue.variable(RESERVED_KEY), ranges),
      ],
      { conditions: [hasRevision(queue.variable(COUNTER_KEY), counter?.revision)] },
    );
    if (applied) return ranges;
  }
}
