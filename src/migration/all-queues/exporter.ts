// Moves every BullMQ job from the mesh to Redis. Both sides are paused until it has finished, so an export that is
// interrupted leaves no job runnable twice. It copies all queues before it deletes anything, because deleting a job
// changes the rest of its flow.
import pRetry from "p-retry";
import { SCHEDULER_PREFIX } from "../../contract/jobs.js";
import { TaskState } from "../../gen/mesh/v1/task.js";
import { deleteTask } from "../../sdk/bullmq/changes.js";
import { CLAIM_PREFIX } from "../../sdk/bullmq/deduplication.js";
import type { Job } from "../../sdk/bullmq/job-format.js";
import { isDigest } from "../../sdk/bullmq/names.js";
import { iterationId, type Scheduler } from "../../sdk/bullmq/schedulers.js";
import { ExitError } from "../../tooling/exit.js";
import { BatchMover, bySlot, type QueuePair } from "./batch-mover.js";
import { countBothSides, type Endpoints } from "./endpoints.js";
import { JobNumbers } from "../mesh/job-numbers.js";
import { findMeshQueues } from "./mesh-catalog.js";
import { countsOf, recordOf } from "../mesh/mesh-reader.js";
import {
  beginExport,
  deleteVariables,
  finishExport,
  requireOwner,
  variablePages,
} from "../mesh/mesh-settings.js";
import { type QueueRecord, totalOf } from "../model/records.js";
import type { Dialect } from "../redis/redis-format.js";
import { Tally, type TransferReport } from "./report.js";
import { pluralize, type ProgressState } from "../../tooling/format.js";
import { discardCopies } from "./standby-copies.js";

const { WAITING_FOR_CHILDREN, DELAYED, PENDING, DEAD, COMPLETED, PARKED } = TaskState;
/** A job that changes its state meanwhile moves to a later list. A parked job was copied with the one it follows. */
const STATES = [WAITING_FOR_CHILDREN, DELAYED, PENDING, DEAD, COMPLETED];
/** Limits the memory for logs and results, which are read with the jobs. */
const WRITE_JOBS = 250;
/** A busy mesh can list a worker for some seconds after it has closed. */
const STOP_WAIT = { retries: Infinity, minTimeout: 500, factor: 1, maxRetryTime: 15_000 };
const ID_TAKEN =
  "Redis has another job with this ID; remove one of them. Until then, the queues are paused";
const UNNAMED_CLAIM =
  "the mesh has only a digest of this deduplication ID, so Redis accepts one more job with it";
const UNNAMED_QUEUE =
  "the mesh does not know BullMQ's name for this queue; create the queue in Redis, such as with new Queue()";

interface ExportedQueue extends QueuePair {
  readonly record: QueueRecord;
  readonly dialect: Dialect;
}

export class Exporter {
  readonly #endpoints: Endpoints;
  readonly #version: string | undefined;
  readonly #tally = new Tally();
  #total = 0;
  #copied = 0;

  /** @param version the version of BullMQ that will read the queues, if it is known */
  constructor(endpoints: Endpoints, version: string | undefined) {
    this.#version = version;
    this.#endpoints = endpoints;
  }

  get progress(): ProgressState {
    const { jobs } = this.#tally;
    if (this.#total === 0) return { text: "finding queues" };
    return {
      text: jobs > 0 ? "jobs deleted from the mesh" : "jobs copied",
      done: jobs || this.#copied,
      total: this.#total,
    };
  }

  /** @param isDryRun only counts */
  async run(isDryRun: boolean): Promise<TransferReport> {
    const { keys, unnamed } = await findMeshQueues(this.#endpoints);
    for (const name of unnamed) this.#tally.stay(UNNAMED_QUEUE, name);
    const pairs: QueuePair[] = [];
    for (const key of keys) pairs.push(await this.#endpoints.open(key));
    for (const { mesh } of pairs) await requireOwner(mesh, this.#endpoints.catalog.address);
    if (!isDryRun) await this.#move(pairs);
    return this.#tally.report(await countBothSides(pairs));
  }

  async #move(pairs: readonly QueuePair[]): Promise<void> {
    await pRetry(() => this.#requireStopped(pairs), {
      ...STOP_WAIT,
      shouldRetry: ({ error }) => error instanceof ExitError,
    });
    const hadEarly = await Promise.all(pairs.map(({ redis }) => redis.hadEarlyRepeatables()));
    const unrecordedVersion = hadEarly.includes(true) ? "5.0" : "5";
    const queues: ExportedQueue[] = [];
    for (const { redis, mesh } of pairs) {
      const record = await beginExport(mesh);
      const version = this.#version ?? (await redis.version()) ?? unrecordedVersion;
      queues.push({ redis, mesh, record, dialect: await redis.beginExport(record, version) });
    }
    await this.#requireIdle(pairs);
    for (const queue of queues) await this.#copy(queue);
    const mover = new BatchMover(new JobNumbers(0), new Tally(), true);
    for (const group of bySlot(queues)) await mover.moveFrozen(group);
    await this.#endpoints.catalog.unlockMoved(pairs.map(({ redis }) => redis));
    for (const { mesh } of queues) await discardCopies(mesh);
    for (const queue of queues) await this.#moveSchedulers(queue);
    for (const queue of queues) await this.#delete(queue);

    for (const { mesh } of queues) if (totalOf(await countsOf(mesh)) > 0) return;
    for (const { redis, mesh, record } of queues) {
      await redis.finishExport(record);
      await finishExport(mesh);
    }
  }

  /** The application could not be stopped for only some of its queues, so this checks all before it changes any. */
  async #requireStopped(pairs: readonly QueuePair[]): Promise<void> {
    const [countMeshWorkers, countRedisWorkers] = await Promise.all([
      this.#endpoints.meshWorkers(),
      this.#endpoints.catalog.workers(),
    ]);
    for (const { mesh } of pairs) {
      const counts = { "the mesh": countMeshWorkers(mesh), Redis: countRedisWorkers(mesh) };
      for (const [side, count] of Object.entries(counts))
        if (count > 0)
          throw new ExitError(
            `queue ${mesh.qualifiedName} has ${pluralize(count, "worker")} on ${side}; stop the application first`,
          );
    }
    await this.#requireIdle(pairs);
  }

  async #requireIdle(pairs: readonly QueuePair[]): Promise<void> {
    this.#total = 0;
    for (const { mesh } of pairs) {
      const counts = await countsOf(mesh);
      if (counts.active > 0)
        throw new ExitError(
          `queue ${mesh.qualifiedName} has ${pluralize(counts.active, "active job")}; stop the application, and run the command again once their locks have expired`,
        );
      this.#total += totalOf(counts) - counts.schedulers;
    }
  }

  async #copy(queue: ExportedQueue): Promise<void> {
    for await (const jobs of pagesOf(queue, STATES)) {
      await this.#copyJobs(queue, jobs);
      this.#copied += jobs.length;
    }
    await this.#copyLooseClaims(queue);
  }

  /** A job that still exists has been copied with its deduplication ID. */
  async #copyLooseClaims({ redis, mesh }: ExportedQueue): Promise<void> {
    for await (const page of variablePages(mesh, CLAIM_PREFIX)) {
      const claims = page.map(async ({ key, value: jobId, ttlMs }) => {
        const id = key.slice(CLAIM_PREFIX.length);
        if (!ttlMs) return [];
        if (!isDigest(id)) return [{ id, jobId, ttlMs }];
        if ((await mesh.findJob(jobId)) === undefined)
          this.#tally.stay(UNNAMED_CLAIM, mesh.jobKey(jobId));
        return [];
      });
      await redis.writeClaims((await Promise.all(claims)).flat());
    }
  }

  /** Copies the jobs that Redis lacks, and returns those whose ID belongs to another job there. */
  async #copyJobs(
    { redis, mesh, dialect }: ExportedQueue,
    jobs: readonly Job[],
  ): Promise<ReadonlySet<Job>> {
    const timestamps = await redis.timestamps(jobs.map(({ id }) => id));
    const missing = jobs.filter((_, at) => timestamps[at] === undefined);
    while (missing.length > 0) {
      const records = await Promise.all(
        missing.splice(0, WRITE_JOBS).map((job) => recordOf(mesh, job)),
      );
      await redis.write(
        records.map((record) => ({ queueKey: redis.key, record })),
        dialect,
      );
    }
    return new Set(
      jobs.filter(({ envelope: { timestamp } }, at) => (timestamps[at] ?? timestamp) !== timestamp),
    );
  }

  async #delete(queue: ExportedQueue): Promise<void> {
    const { mesh } = queue;
    const remove = async (jobs: readonly Job[]): Promise<unknown> =>
      jobs.length > 0 && mesh.transact(jobs.map(({ task }) => deleteTask(mesh.taskRef(task.id))));
    for await (const jobs of pagesOf(queue, STATES)) {
      // Deletes only what Redis is known to have, even if a job was added after the copy.
      const conflicts = await this.#copyJobs(queue, jobs);
      for (const { id } of conflicts) this.#tally.stay(ID_TAKEN, mesh.jobKey(id));
      await remove(jobs.filter((job) => !conflicts.has(job)));
      this.#tally.jobs += jobs.length - conflicts.size;
    }
    for await (const jobs of pagesOf(queue, [PARKED])) await remove(jobs);
  }

  /** Reads their next jobs, so it runs before those are deleted. */
  async #moveSchedulers({ redis, mesh, dialect }: ExportedQueue): Promise<void> {
    for await (const page of variablePages(mesh, SCHEDULER_PREFIX)) {
      const items = page.map(async ({ value }) => {
        const scheduler = JSON.parse(value) as Scheduler;
        const nextId = iterationId(scheduler.id, scheduler.nextAtMs);
        const next = dialect.isEarly ? await mesh.findJob(nextId) : undefined;
        return { queueKey: redis.key, scheduler, record: next && (await recordOf(mesh, next)) };
      });
      await redis.write(await Promise.all(items), dialect);
      await deleteVariables(mesh, page);
      this.#tally.schedulers += page.length;
    }
  }
}

async function* pagesOf({ mesh }: QueuePair, states: readonly TaskState[]): AsyncGenerator<Job[]> {
  for (const state of states)
    for await (const page of mesh.pages({ state })) yield page.map(mesh.jobOf);
}
