// Copies the backlog of one BullMQ queue to the mesh, and reports what stays in BullMQ.
import { describeEndpoint } from "../../platform/redis/endpoint.js";
import { ExitError, exitLineOf } from "../../tooling/exit.js";
import { pluralize, type ProgressState } from "../../tooling/format.js";
import { openQueue } from "../../sdk/bullmq/factory.js";
import { backendSession, type MeshAccess } from "../mesh/mesh-access.js";
import { BackendTarget } from "./backend-target.js";
import { FLOW_REASON } from "./bullmq-job.js";
import { BullRedis, clusterErrorHint } from "../redis/bullmq-redis.js";
import {
  type BullJob,
  BullQueue,
  type BullScheduler,
  countWorkers,
  type JobRef,
  type JobState,
  type Removal,
} from "../redis/bullmq-source.js";
import { dryRunDestination, meshDestination } from "./destination.js";
import type { Target } from "./target.js";
import { TaskTarget } from "./task-target.js";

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
  readonly warn: (line: string) => void;
  readonly onProgress: (state: ProgressState) => void;
}

/** The output of `--json`. */
export interface ImportReport {
  readonly found: Record<JobState | "schedulers", number>;
  tasks: number;
  schedules: number;
  /** How many jobs and schedulers stay in BullMQ, by reason. */
  readonly left: Record<string, number>;
  /** How many were imported incompletely, by the missing part. */
  readonly omitted: Record<string, number>;
}

/** @param url the URL of BullMQ's Redis */
export async function importQueue(url: string, options: ImportContext): Promise<ImportReport> {
  const { queue, prefix } = options;
  const endpoint = describeEndpoint({ url });
  const redis = new BullRedis(url);
  let target: Target | undefined;
  let importer: Importer | undefined;
  try {
    const source = new BullQueue(redis.client, prefix, queue);
    await redis.connect(`${source.source}:`);
    await requireIdleQueue(redis, source, options);
    target = await targetOf(source, options);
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
    redis.client.disconnect();
    await target?.close?.();
  }
}

async function targetOf(source: BullQueue, options: ImportContext): Promise<Target> {
  const { gateway, config, type, timezone, drain, allowLossy } = options;
  const allowLosses = drain !== true || allowLossy === true;
  const isDryRun = options.dryRun === true;
  if (options.backend === true) {
    const queue = openQueue(await backendSession(options), options.queue, options.prefix);
    const dryRun = isDryRun ? { maxDataBytes: config.limits.bodyBytes } : undefined;
    return new BackendTarget(source, queue, { allowLosses, dryRun });
  }
  const destination = isDryRun
    ? await dryRunDestination(gateway, config)
    : meshDestination(gateway);
  const translation = { source: source.source, queue: options.into, type, allowLosses };
  return new TaskTarget(destination, translation, timezone, options.warn);
}

/**
 * Throws unless the queue exists and is idle. A job that a BullMQ worker starts during the import would run in
 * both systems.
 */
async function requireIdleQueue(
  redis: BullRedis,
  source: BullQueue,
  { queue, prefix, dryRun }: ImportOptions,
): Promise<void> {
  if (!(await source.exists())) {
    throw new ExitError(
      `there is no queue ${queue} with the prefix ${prefix} in this Redis; check --queue and --prefix`,
    );
  }
  if (dryRun === true || (await source.isPaused())) return;
  const workers = countWorkers(await redis.clientLists(), prefix, queue);
  if (workers === 0) return;
  throw new ExitError(
    `queue ${queue} has ${pluralize(workers, "connected BullMQ worker")}; stop all workers or call queue.pause() so that no job runs twice`,
  );
}

class Importer {
  readonly #source: BullQueue;
  readonly #target: Target;
  readonly #options: ImportContext;
  readonly report: ImportReport = {
    found: { waiting: 0, paused: 0, prioritized: 0, delayed: 0, failed: 0, schedulers: 0 },
    tasks: 0,
    schedules: 0,
    left: {},
    omitted: {},
  };

  constructor(source: BullQueue, target: Target, options: ImportContext) {
    this.#source = source;
    this.#target = target;
    this.#options = options;
  }

  async run(): Promise<ImportReport> {
    const refs = await this.#listJobs();
    await this.#target.prepare?.(new Set(refs.keys()));
    // A scheduler and its next job move together or stay together. A job that is due keeps its place in the queue.
    const schedulersByJob = new Map<string, BullScheduler>();
    for await (const scheduler of this.#source.schedulers([...refs.values()])) {
      this.report.found.schedulers += 1;
      const { nextJob } = scheduler;
      if (nextJob !== undefined && (nextJob.runAtMs ?? 0) <= Date.now()) {
        schedulersByJob.set(nextJob.id, scheduler);
        continue;
      }
      if (nextJob !== undefined) refs.delete(nextJob.id);
      await this.#moveScheduler(scheduler);
    }
    let done = 0;
    let run: JobRef[] = [];
    const importRun = async (): Promise<void> => {
      for await (const jobs of this.#source.batches(run)) {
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
    return this.report;
  }

  async #listJobs(): Promise<Map<string, JobRef>> {
    const refs = new Map<string, JobRef>();
    for (const state of ["waiting", "paused", "prioritized", "delayed", "failed"] as const) {
      const found = await this.#source.list(state);
      this.report.found[state] = found.length;
      if (state === "failed" && this.#options.failed !== true) {
        addCount(this.report.left, "failed; pass --failed to run them again", found.length);
      } else for (const ref of found) refs.set(ref.id, ref);
    }
    const { running, parents, completed } = await this.#source.countUnimportable();
    addCount(this.report.left, "active; import again after BullMQ has finished them", running);
    addCount(this.report.left, FLOW_REASON, parents);
    // Report completed jobs, because an application that uses the backend might look them up.
    if (this.#options.backend === true)
      addCount(this.report.left, "completed; finished jobs are not imported", completed);
    return refs;
  }

  async #moveScheduler(scheduler: BullScheduler): Promise<void> {
    const leave = (reason: string): void =>
      addCount(this.report.left, `scheduler ${scheduler.id}: ${reason}`);
    const outcome = await this.#target.importScheduler(scheduler);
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
    const changed = await this.#drain([{ scheduler, job: scheduler.nextJob }]);
    if (changed > 0) leave(CHANGED_REASON);
  }

  async #importJobs(jobs: readonly BullJob[]): Promise<void> {
    const imported: Removal[] = [];
    for (const [job, outcome] of await this.#target.importJobs(jobs)) {
      if (outcome.kind === "left") addCount(this.report.left, outcome.reason);
      else {
        imported.push({ job });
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
  async #drain(removals: readonly Removal[]): Promise<number> {
    const { drain, dryRun } = this.#options;
    return drain === true && dryRun !== true ? this.#source.removeUnchanged(removals) : 0;
  }
}

function addCount(counts: Record<string, number>, key: string, count = 1): void {
  if (count > 0) counts[key] = (counts[key] ?? 0) + count;
}
