// Imports jobs, job schedulers and deduplication IDs for the BullMQ backend. The originals may stay in Redis, so each
// job needs an idempotency key, which a transaction cannot carry. It is therefore submitted first and listed afterwards.
import { isDeepStrictEqual } from "node:util";
import { tryParse } from "../../contract/jobs.js";
import { type Task, TaskStatus } from "../../gen/mesh/v1/task.js";
import {
  edit,
  hasRevision,
  isSet,
  MAX_DURATION_MS,
  not,
  when,
  writeJson,
} from "../../sdk/bullmq/changes.js";
import { decodeEnvelope, writeChanges } from "../../sdk/bullmq/job-format.js";
import type { MeshQueue } from "../../sdk/bullmq/mesh-queue.js";
import { findScheduler, iterationId, schedulerVariable } from "../../sdk/bullmq/schedulers.js";
import { hasCode } from "../../sdk/bullmq/session.js";
import { messageOf } from "../../tooling/exit.js";
import { payloadText } from "../../wire/payload.js";
import { type NumberRange, reserveRanges } from "../mesh/job-numbers.js";
import type { MeshAccess } from "../mesh/mesh-access.js";
import { claimOf, envelopeOf, laterChangesOf, rankOf, requestOf } from "../mesh/mesh-format.js";
import { importClaims, importLimits, requireOwner } from "../mesh/mesh-settings.js";
import { isInvalid } from "../mesh/mesh-writer.js";
import type { RedisCatalog } from "../redis/redis-catalog.js";
import { hashOf, schedulerOf, type StoredScheduler } from "../redis/redis-format.js";
import type { RedisQueue } from "../redis/redis-queue.js";
import {
  type BullJob,
  importKeyOf,
  type LeftBehind,
  leftBehind,
  type Outcome,
  PAYLOAD_HIDDEN_REASON,
  rejectAsLossy,
  rejectIfChanged,
  type SchedulerOutcome,
  type Target,
  TASK_REMOVED_REASON,
} from "./target.js";
import { maxJobDataBytes } from "../../platform/config/scheduling-schema.js";

const ID_TAKEN = "its ID belongs to another job in the mesh; let BullMQ finish it";
const NUMBER_TAKEN =
  "the backend has already reserved its ID for new jobs in the mesh; let BullMQ finish it";
const RECREATE_HINT = "recreate it with upsertJobScheduler";

interface Settings extends MeshAccess {
  readonly dryRun?: boolean | undefined;
  readonly catalog: RedisCatalog;
  readonly source: RedisQueue;
  readonly allowLosses: boolean;
}

export class BackendTarget implements Target {
  readonly #queue: MeshQueue;
  readonly #settings: Settings;
  readonly close: () => Promise<void>;
  #reservedRanges: readonly NumberRange[] = [];

  constructor(queue: MeshQueue, settings: Settings) {
    this.#queue = queue;
    this.#settings = settings;
    this.close = queue.session.acquire();
  }

  async prepare(jobIds: ReadonlySet<string>): Promise<void> {
    const queue = this.#queue;
    const { catalog, source, dryRun = false } = this.#settings;
    await requireOwner(queue, catalog.address, !dryRun);
    const { settings, lastJobNumber } = await source.readSettings();
    // The numbers of finished jobs are reserved too, because the application may have stored them.
    let last = lastJobNumber;
    for (const id of jobIds) if (this.#isNumericId(id)) last = Math.max(last, Number(id));
    this.#reservedRanges = await reserveRanges(queue, last, dryRun);
    if (dryRun) return;
    queue.recordName();
    await importLimits(queue, settings);
    for await (const [, ids] of catalog.deduplicationIds([source]))
      await importClaims(queue, await source.looseClaims(ids, (jobId) => jobIds.has(jobId)));
  }

  async importJobs(jobs: readonly BullJob[]): Promise<ReadonlyMap<BullJob, Outcome>> {
    const outcomes = jobs.map(
      async (job) => [job, this.#check(job) ?? (await this.#import(job))] as const,
    );
    return new Map(await Promise.all(outcomes));
  }

  async importScheduler(stored: StoredScheduler, next?: BullJob): Promise<SchedulerOutcome> {
    const queue = this.#queue;
    const { ic, opts } = hashOf(stored.hash);
    if (ic === undefined)
      return leftBehind(`BullMQ 6 does not run repeatable jobs; ${RECREATE_HINT}`);
    // The backend advances a scheduler when the job with this ID starts.
    if (next?.job.id !== iterationId(stored.id, Number(stored.nextMs)))
      return leftBehind(`it has no next job; unless it has finished, ${RECREATE_HINT}`);
    if (opts && tryParse(opts) === undefined) return leftBehind("opts is not valid JSON");
    // A rerun compares this with the stored copy, which has no `lastAtMs`.
    const { lastAtMs: _, ...value } = schedulerOf(stored, next);
    if (value.nextAtMs !== Number(stored.nextMs))
      return leftBehind(`its offset is stored in an earlier format; ${RECREATE_HINT}`);
    const rejection = this.#check(next);
    if (rejection !== undefined) return leftBehind(`next job: ${rejection.reason}`);

    const variable = schedulerVariable(queue, value.id);
    // Write the scheduler first: a job that started without it would not add its successor.
    const isWritten =
      this.#settings.dryRun !== true &&
      (await queue.transact([writeJson(variable, value)], { conditions: [not(isSet(variable))] }))
        .applied;
    const current = await findScheduler(queue, value.id);
    if (current !== undefined && !isDeepStrictEqual(current.value, value))
      return leftBehind(
        "the mesh already has a scheduler with this ID; remove the one you do not need",
      );
    const nextJob = await this.#import(next);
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
  #check(record: BullJob): LeftBehind | undefined {
    const { job, stored, dueAtMs = 0 } = record;
    if (tryParse(job.data) === undefined) return leftBehind("data is not valid JSON");
    if (stored.logLines > 0 && !this.#settings.allowLosses) return rejectAsLossy(["logs"]);
    const id = Number(job.id);
    const isReserved = this.#reservedRanges.some(({ first, last }) => id >= first && id <= last);
    if (this.#isNumericId(job.id) && !isReserved) return leftBehind(NUMBER_TAKEN);
    if (dueAtMs > Date.now() + MAX_DURATION_MS) return leftBehind("it is due in over ten years");
    try {
      rankOf(this.#queue, record);
      return undefined;
    } catch (error) {
      return leftBehind(messageOf(error));
    }
  }

  /** Sends the task before the first `await`, which keeps the jobs in order. Every step is idempotent. */
  async #import(record: BullJob): Promise<Outcome> {
    const queue = this.#queue;
    const { queueKey, job, stored, dueAtMs } = record;
    const imported: Outcome = { kind: "imported", losses: stored.logLines > 0 ? ["logs"] : [] };
    const hasChanges = Object.keys(laterChangesOf(record)).length > 0 || undefined;
    const source = queue.namespace === "" ? "backend" : `backend/${queue.namespace}`;
    const request = {
      ...requestOf(queue, job, { ...envelopeOf(queue, job), hasChanges }),
      runAtMs: dueAtMs,
      largeData: true,
      // The task ID alone cannot detect a duplicate if the earlier copy was removed when it finished.
      idempotencyKey: importKeyOf(`${source}:${queueKey}`, job.id, String(job.timestamp)),
      matchesFinished: !this.#isNumericId(job.id) || undefined,
    };
    if (this.#settings.dryRun === true) {
      const bodyBytes = maxJobDataBytes(this.#settings.config.limits);
      if (Buffer.byteLength(payloadText(request.data)) > bodyBytes)
        return leftBehind(`data exceeds limits.bodyBytes (${bodyBytes})`);
      const existing = (await queue.findTask(queue.jobRef(job.id)))?.task;
      return (existing && differenceOf(record, existing)) ?? imported;
    }
    const response = await queue.session.submit(request).catch(rejectionOf);
    if ("reason" in response) return response;
    const found = response.created
      ? undefined
      : await queue.findTask(queue.taskRef(response.task?.id ?? request.id));
    const task = response.created ? response.task : found?.task;
    if (task === undefined) return leftBehind(TASK_REMOVED_REASON);
    const difference = response.created ? undefined : differenceOf(record, task);
    if (difference !== undefined) return difference;
    await this.#storeExtras(record, task, found?.externalId !== undefined);
    return imported;
  }

  /**
   * Stores the parts of a job that are outside its task, unless the mesh has newer ones. Listing the task gives it
   * its rank, within which it keeps the order of submission.
   */
  async #storeExtras(record: BullJob, task: Task, isListed: boolean): Promise<void> {
    const queue = this.#queue;
    const ref = queue.taskRef(task.id);
    const writes = writeChanges(ref, laterChangesOf(record)).map((change) => {
      const variable = change.kind?.$case === "set" ? change.kind.value.variable : undefined;
      return when(variable === undefined ? [] : [not(isSet(variable))], change);
    });
    if (!isListed)
      writes.push(edit(ref, { externalId: record.job.id, rank: rankOf(queue, record) }));
    if (record.claim?.ttlMs !== undefined || task.finishedAtMs === undefined)
      writes.push(...claimOf(queue, record, ref));
    if (writes.length > 0) await queue.transact(writes);
  }
}

/** @throws the error, unless it concerns only one job */
function rejectionOf(error: unknown): LeftBehind {
  if (hasCode(error, "gone")) return leftBehind(TASK_REMOVED_REASON);
  if (isInvalid(error)) return leftBehind(`rejected: ${messageOf(error)}`);
  throw error;
}

/** Explains how the task with the job's ID differs from the job. Undefined if it is an exact copy. */
function differenceOf({ job, dueAtMs = 0 }: BullJob, task: Task): LeftBehind | undefined {
  if (task.payloadHidden === true || task.unopened !== undefined)
    return leftBehind(PAYLOAD_HIDDEN_REASON);
  const { envelope, data } = decodeEnvelope(task.data, task.createdAtMs);
  const { name, timestamp, opts, attempts } = envelope;
  if (timestamp !== job.timestamp || name !== job.name) return leftBehind(ID_TAKEN);
  const earlyMs = dueAtMs - task.runAtMs;
  const matches = Object.entries({
    data: JSON.stringify(JSON.parse(data)) === JSON.stringify(JSON.parse(job.data)),
    options: JSON.stringify(opts) === JSON.stringify(job.opts),
    attempts: (attempts?.started ?? 0) === job.attemptsStarted,
    // Once the task has started, retries change its due time.
    delay: task.fence > 0 || earlyMs === 0 || (earlyMs < 0 && task.status !== TaskStatus.SCHEDULED),
  });
  return rejectIfChanged(matches.flatMap(([field, isEqual]) => (isEqual ? [] : field)));
}
