// Copies the backlog of one BullMQ queue to the mesh, and reports what stays in BullMQ.
import { describeEndpoint } from "../../platform/redis/endpoint.js";
import { openQueue } from "../../sdk/bullmq/factory.js";
import { ExitError, exitLineOf, messageOf } from "../../tooling/exit.js";
import { pluralize, type ProgressState } from "../../tooling/format.js";
import { backendSession, type MeshAccess } from "../mesh/mesh-access.js";
import type { JobRecord } from "../model/records.js";
import {
  type BacklogJob,
  type BacklogScheduler,
  drain,
  type JobRef,
  queueExists,
  readBatches,
  readList,
  readSchedulers,
} from "../redis/backlog.js";
import { clusterErrorHint, RedisCatalog } from "../redis/redis-catalog.js";
import { dueTimeOf, hashOf, recordOf } from "../redis/redis-format.js";
import type { RedisQueue } from "../redis/redis-queue.js";
import { BackendTarget } from "./backend-target.js";
import { type BullJob, type LeftBehind, leftBehind, type Target } from "./target.js";
import { TaskTarget } from "./task-target.js";

const STATES = ["waiting", "paused", "prioritized", "delayed", "failed"] as const;
/** A failed job gets all of its attempts back. */
const FRESH_ATTEMPTS = {
  attemptsMade: 0,
  attemptsStarted: 0,
  stalledCounter: 0,
  processedOn: undefined,
  deferredFailure: undefined,
};
const FLOW_REASON = "part of a flow; let BullMQ finish it";
const CHANGED_REASON = "changed in BullMQ during the import; the mesh has the earlier version";

export interface ImportOptions {
  readonly queue: string;
  readonly prefix: string;
  readonly backend?: boolean;
  readonly into: string;
  readonly type?: string;
  readonly timezone?: string;
  readonly failed?: boolean;
  readonly drain?: boolean;
  readonly allowLossy?: boolean;
  readonly dryRun?: boolean;
}

export interface ImportContext extends ImportOptions, MeshAccess {
  readonly onProgress: (state: ProgressState) => void;
}

/** The output of `--json`. */
export interface ImportReport {
  readonly found: Record<(typeof STATES)[number] | "schedulers", number>;
  tasks: number;
  schedules: number;
  /** How many jobs and schedulers stay in BullMQ, by reason. Completed jobs do not count. */
  readonly left: Record<string, number>;
  /** How many were imported incompletely, by the missing part. */
  readonly omitted: Record<string, number>;
}

/** @param url the URL of BullMQ's Redis */
export async function importQueue(url: string, options: ImportContext): Promise<ImportReport> {
  const { queue, prefix } = options;
  const endpoint = describeEndpoint({ url });
  const catalog = new RedisCatalog(url);
  let target: Target | undefined;
  let importer: Importer | undefined;
  try {
    const source = await catalog.openOnly(`${prefix}:${queue}`);
    await requireIdleQueue(catalog, source, options);
    const allowLosses = options.drain !== true || options.allowLossy === true;
    const settings = { ...options, catalog, source, allowLosses };
    target =
      options.backend === true
        ? new BackendTarget(
            openQueue(await backendSession(options), queue, prefix, options.namespace),
            settings,
          )
        : new TaskTarget(settings);
    importer = new Importer(source, target, options);
    return await importer.run();
  } catch (error) {
    if (importer === undefined && exitLineOf(error) !== undefined) throw error;
    const reason =
      exitLineOf(error) ??
      `import from ${endpoint} failed: ${clusterErrorHint(error) ?? String(error)}`;
    const tasks = importer?.report.tasks ?? 0;
    if (tasks === 0 || options.dryRun === true) throw new ExitError(reason);
    throw new ExitError(
      `${reason}; imported ${pluralize(tasks, "job")}, run the command again to continue`,
    );
  } finally {
    await catalog.close();
    await target?.close?.();
  }
}

/**
 * Throws unless the queue exists and is idle. A job that a BullMQ worker starts during the import would run in
 * both systems.
 */
async function requireIdleQueue(
  catalog: RedisCatalog,
  source: RedisQueue,
  { queue, prefix, dryRun }: ImportOptions,
): Promise<void> {
  if (!(await queueExists(source))) {
    throw new ExitError(
      `there is no queue ${queue} with the prefix ${prefix} in this Redis; check --queue and --prefix`,
    );
  }
  if (dryRun === true || (await source.isPaused())) return;
  const workers = (await catalog.workers())({ prefix, name: queue });
  if (workers === 0) return;
  throw new ExitError(
    `queue ${queue} has ${pluralize(workers, "connected BullMQ worker")}; stop all workers or call queue.pause() so that no job runs twice`,
  );
}

class Importer {
  readonly #source: RedisQueue;
  readonly #target: Target;
  readonly #options: ImportContext;
  readonly report: ImportReport = {
    found: { waiting: 0, paused: 0, prioritized: 0, delayed: 0, failed: 0, schedulers: 0 },
    tasks: 0,
    schedules: 0,
    left: {},
    omitted: {},
  };

  constructor(source: RedisQueue, target: Target, options: ImportContext) {
    this.#source = source;
    this.#target = target;
    this.#options = options;
  }

  async run(): Promise<ImportReport> {
    const before = await this.#source.readSettings();
    const refs = await this.#listJobs();
    await this.#target.prepare(new Set(refs.keys()));
    // A scheduler and its next job move together or stay together. A job that is due keeps its place in the queue.
    const schedulersByJob = new Map<string, BacklogScheduler>();
    for await (const scheduler of readSchedulers(this.#source, [...refs.values()])) {
      this.report.found.schedulers += 1;
      const nextJob = scheduler.job;
      if (nextJob !== undefined && (dueTimeOf(nextJob) ?? 0) <= Date.now()) {
        schedulersByJob.set(nextJob.id, scheduler);
        continue;
      }
      if (nextJob !== undefined) refs.delete(nextJob.id);
      await this.#moveScheduler(scheduler);
    }
    let done = 0;
    let run: JobRef[] = [];
    const importRun = async (): Promise<void> => {
      for await (const jobs of readBatches(this.#source, run)) {
        this.#options.onProgress({ text: "jobs", done, total: refs.size - schedulersByJob.size });
        await this.#importJobs(jobs);
        done += jobs.length;
      }
      run = [];
    };
    for (const ref of refs.values()) {
      const scheduler = schedulersByJob.get(ref.id);
      if (scheduler === undefined) run.push(ref);
      else await importRun().then(() => this.#moveScheduler(scheduler));
    }
    await importRun();
    // BullMQ counts every job that it adds, also one with an ID of its own.
    const added = (await this.#source.readSettings()).lastJobNumber - before.lastJobNumber;
    addCount(
      this.report.left,
      "added during the import; stop the producers, and import again",
      added,
    );
    return this.report;
  }

  async #listJobs(): Promise<Map<string, JobRef>> {
    const refs = new Map<string, JobRef>();
    for (const state of STATES) {
      const found = await readList(this.#source, state === "waiting" ? "wait" : state);
      this.report.found[state] = found.length;
      if (state === "failed" && this.#options.failed !== true) {
        addCount(this.report.left, "failed; pass --failed to run them again", found.length);
      } else for (const ref of found) refs.set(ref.id, ref);
    }
    const { active, "waiting-children": parents, completed } = await this.#source.counts();
    addCount(this.report.left, "active; import again after BullMQ has finished them", active);
    addCount(this.report.left, FLOW_REASON, parents);
    // Report completed jobs, because an application that uses the backend might look them up.
    if (this.#options.backend === true)
      addCount(this.report.omitted, "completed; finished jobs are not imported", completed);
    return refs;
  }

  async #moveScheduler({ scheduler, job }: BacklogScheduler): Promise<void> {
    const leave = (reason: string): void =>
      addCount(this.report.left, `scheduler ${scheduler.id}: ${reason}`);
    const next = job && runnableOf(this.#source.key, job);
    const outcome =
      next?.kind === "left"
        ? leftBehind(`next job: ${next.reason}`)
        : await this.#target.importScheduler(scheduler, next);
    if (outcome.kind === "left") {
      leave(outcome.reason);
      return;
    }
    this.report.schedules += 1;
    for (const loss of outcome.losses) addCount(this.report.omitted, loss);
    const { nextJob } = outcome;
    if (nextJob?.kind === "left") {
      leave(`imported without its next job: ${nextJob.reason}`);
      return;
    }
    if (nextJob !== undefined) this.report.tasks += 1;
    const changed = await this.#drain([{ scheduler, job }]);
    if (changed > 0) leave(CHANGED_REASON);
  }

  async #importJobs(batch: readonly BacklogJob[]): Promise<void> {
    const jobs: BullJob[] = [];
    for (const job of batch.map((stored) => runnableOf(this.#source.key, stored))) {
      if (job.kind === "left") addCount(this.report.left, job.reason);
      else jobs.push(job);
    }
    const imported: { job: BacklogJob }[] = [];
    for (const [job, outcome] of await this.#target.importJobs(jobs)) {
      if (outcome.kind === "left") addCount(this.report.left, outcome.reason);
      else {
        imported.push({ job: job.stored });
        for (const loss of outcome.losses) addCount(this.report.omitted, loss);
      }
    }
    this.report.tasks += imported.length;
    addCount(this.report.left, CHANGED_REASON, await this.#drain(imported));
  }

  /**
   * Deletes the originals if `--drain` is set.
   * @returns how many stay in BullMQ because they changed during the import
   */
  async #drain(copied: readonly Partial<BacklogScheduler>[]): Promise<number> {
    const isDraining = this.#options.drain === true && this.#options.dryRun !== true;
    return isDraining ? drain(this.#source, copied) : 0;
  }
}

/** Returns the job as it will run in the mesh, or the reason why it cannot be imported in any form. */
function runnableOf(queueKey: string, stored: BacklogJob): BullJob | LeftBehind {
  let record: JobRecord;
  try {
    record = recordOf(queueKey, stored);
  } catch (error) {
    return leftBehind(messageOf(error));
  }
  const { job, state } = record;
  if (job.parentKey !== undefined || stored.hasChildren) return leftBehind(FLOW_REASON);
  if (stored.hasFollower)
    return leftBehind("a deduplicated job is waiting for it; let BullMQ finish it");
  if (state !== "failed" && job.deferredFailure !== undefined)
    return leftBehind("marked to fail; let BullMQ finish it");
  if (state !== "failed" && "repeat" in job.opts && job.repeatJobKey === undefined)
    return leftBehind("repeats without a scheduler; recreate it with upsertJobScheduler");

  // changePriority() updates the hash field and leaves the options as they were.
  const { priority = 0 } = job;
  if (priority !== (job.opts.priority ?? 0)) job.opts = { ...job.opts, priority };
  // BullMQ releases before 5 did not count the starts.
  if (!("ats" in hashOf(stored.hash))) job.attemptsStarted = job.attemptsMade;
  if (state === "failed") Object.assign(job, FRESH_ATTEMPTS);
  return { ...record, kind: "job", stored };
}

function addCount(counts: Record<string, number>, key: string, count = 1): void {
  if (count > 0) counts[key] = (counts[key] ?? 0) + count;
}
