// Hands the backlog of one queue to the writer of `--all`. The originals can stay in Redis, so this filters out what
// the mesh has already, and what that writer would rename or drop.
import { randomUUID } from "node:crypto";
import { isDeepStrictEqual } from "node:util";
import { tryParse } from "../../contract/jobs.js";
import { TaskStatus } from "../../gen/mesh/v1/task.js";
import type { FoundTask } from "../../gen/mesh/v1/query.js";
import type { MeshQueue } from "../../sdk/bullmq/mesh-queue.js";
import { findScheduler } from "../../sdk/bullmq/schedulers.js";
import { messageOf } from "../../tooling/exit.js";
import { JobNumbers } from "../mesh/job-numbers.js";
import { importClaims, importLimits, requireOwner } from "../mesh/mesh-settings.js";
import { BatchWriter } from "../mesh/mesh-writer.js";
import type { Item, JobRecord } from "../model/records.js";
import type { RedisCatalog } from "../redis/redis-catalog.js";
import { itemOf, type StoredScheduler } from "../redis/redis-format.js";
import type { RedisQueue } from "../redis/redis-queue.js";
import {
  type BullJob,
  leftBehind,
  type Outcome,
  PAYLOAD_HIDDEN_REASON,
  rejectAsLossy,
  rejectIfChanged,
  type SchedulerOutcome,
  type Target,
  TASK_REMOVED_REASON,
} from "./target.js";

const JOB_ID_TAKEN = "its ID belongs to another job in the mesh; let BullMQ finish it";
const SCHEDULER_ID_TAKEN =
  "the mesh already has a scheduler with this ID; remove the one you do not need";
const NO_NEXT_JOB =
  "it has no next job; unless it has finished, recreate it with upsertJobScheduler";

interface Settings {
  readonly dryRun?: boolean | undefined;
  readonly catalog: RedisCatalog;
  readonly source: RedisQueue;
  readonly allowLosses: boolean;
}

export class BackendTarget implements Target {
  readonly #queue: MeshQueue;
  readonly #settings: Settings;
  readonly #numbers = new JobNumbers(0);
  readonly close: () => Promise<void>;

  constructor(queue: MeshQueue, settings: Settings) {
    this.#queue = queue;
    this.#settings = settings;
    this.close = queue.session.acquire();
  }

  async prepare(jobIds: ReadonlySet<string>): Promise<void> {
    const queue = this.#queue;
    const { catalog, source, dryRun = false } = this.#settings;
    await requireOwner(queue, catalog.address, !dryRun);
    if (dryRun) return;
    const { settings, lastJobNumber } = await source.readSettings();
    // The numbers of finished jobs are reserved too, because the application may have stored them.
    await this.#numbers.reserve(queue, lastJobNumber);
    await queue.restoreName();
    await importLimits(queue, settings);
    for await (const [, ids] of catalog.deduplicationIds([source]))
      await importClaims(queue, await source.looseClaims(ids, (jobId) => jobIds.has(jobId)));
  }

  async importJobs(jobs: readonly BullJob[]): Promise<ReadonlyMap<BullJob, Outcome>> {
    const known = await Promise.all(jobs.map((job) => this.#knownOutcome(job)));
    const missing = jobs.filter((_, at) => known[at] === undefined);
    const outcomes = new Map(await this.#store(missing.map((job) => [job, itemOfJob(job)])));
    for (const [at, job] of jobs.entries()) if (known[at]) outcomes.set(job, known[at]);
    return outcomes;
  }

  async importScheduler(stored: StoredScheduler, next?: BullJob): Promise<SchedulerOutcome> {
    if (next === undefined) return leftBehind(NO_NEXT_JOB);
    let item: Item;
    try {
      item = itemOf({ queueKey: next.queueKey, job: next.stored, scheduler: stored });
    } catch (error) {
      return leftBehind(messageOf(error));
    }
    const current = (await findScheduler(this.#queue, stored.id))?.value;
    // Compare what would be stored: JSON omits undefined fields.
    if (current && !isDeepStrictEqual(current, JSON.parse(JSON.stringify(item.scheduler))))
      return leftBehind(SCHEDULER_ID_TAKEN);
    const nextJob =
      (await this.#knownOutcome({ ...next, ...item.record })) ??
      (await this.#store([[next, item]]))[0]?.[1];
    return nextJob?.kind === "imported"
      ? { ...nextJob, nextJob }
      : leftBehind(`next job: ${nextJob?.reason}`);
  }

  /** Undefined if the job has to be stored. */
  async #knownOutcome(job: BullJob): Promise<Outcome | undefined> {
    if (job.stored.logLines > 0 && !this.#settings.allowLosses) return rejectAsLossy(["logs"]);
    const found = await this.#queue.findTask(this.#queue.jobRef(job.job.id));
    return found && (this.#differenceOf(job, found) ?? imported(job));
  }

  async #store(items: readonly (readonly [BullJob, Item])[]): Promise<[BullJob, Outcome][]> {
    if (this.#settings.dryRun === true || items.length === 0)
      return items.map(([job]) => [job, imported(job)]);
    const writer = new BatchWriter(this.#queue, randomUUID(), this.#numbers);
    const outcomes = await writer.store(items.map(([, item]) => item));
    await writer.release(outcomes);
    return items.map(([job], at) => {
      const outcome = outcomes[at];
      if (outcome?.kind === "stays") return [job, leftBehind(outcome.reason)];
      const isStored = outcome?.kind === "stored" || outcome?.kind === "renamed";
      return [job, isStored ? imported(job) : leftBehind(TASK_REMOVED_REASON)];
    });
  }

  /** Explains how the mesh's job with the same ID differs. Undefined if it is an exact copy. */
  #differenceOf({ job, dueAtMs }: JobRecord, found: FoundTask): Outcome | undefined {
    if (found.task?.payloadHidden === true || found.task?.unopened !== undefined)
      return leftBehind(PAYLOAD_HIDDEN_REASON);
    const { task, envelope, data } = this.#queue.jobOf(found);
    if (envelope.timestamp !== job.timestamp || envelope.name !== job.name)
      return leftBehind(JOB_ID_TAKEN);
    const earlyMs =
      (dueAtMs ? this.#queue.session.clock.meshTimeOf(dueAtMs) : 0) - (task.runAtMs ?? 0);
    const matches = Object.entries({
      data: isDeepStrictEqual(tryParse(data), tryParse(job.data)),
      options: JSON.stringify(envelope.opts) === JSON.stringify(job.opts),
      attempts: (envelope.attempts?.started ?? 0) === job.attemptsStarted,
      // Once the task has started, retries change its due time.
      delay:
        task.fence > 0 || earlyMs === 0 || (earlyMs < 0 && task.status !== TaskStatus.SCHEDULED),
    });
    return rejectIfChanged(matches.flatMap(([field, isEqual]) => (isEqual ? [] : field)));
  }
}

function itemOfJob(record: BullJob): Item {
  const { queueKey, state, job } = record;
  return {
    queueKey,
    // A failed job runs again, at its priority.
    record: state === "failed" ? { ...record, state: "prioritized" } : record,
    copyKey: `${job.id}:${job.timestamp}`,
  };
}

function imported({ stored }: BullJob): Outcome {
  return { kind: "imported", losses: stored.logLines > 0 ? ["logs"] : [] };
}
