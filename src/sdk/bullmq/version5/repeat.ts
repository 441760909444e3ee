// BullMQ 5's repeatable jobs. Each is a job scheduler whose ID is its repeat key, as after an import. Only the first
// job follows other rules than a scheduler's, so a worker adds the later ones without this layer.
import { createHash } from "node:crypto";
import type {
  AdvancedRepeatOptions,
  IQueueBackend,
  Job,
  JobsOptions,
  Queue,
  RepeatableJob,
  RepeatableOptions,
  RepeatOptions,
  RepeatStrategy,
  Worker,
} from "bullmq";

/** `cron` is the name that `pattern` had until BullMQ 2. */
type Schedule = Omit<NonNullable<JobsOptions["repeat"]>, "jobId"> & {
  readonly cron?: string;
  jobId?: string;
};

/** The cron parser of BullMQ 6 has no `utc` option. */
export function withZone<Options extends RepeatOptions | undefined>(repeat: Options): Options {
  return repeat?.utc === true ? { ...repeat, tz: "UTC" } : repeat;
}

/** The repeat key of early releases. Later ones use its hash. */
export function plainKeyOf(name: string, { jobId, endDate, tz, pattern, every }: Schedule): string {
  const endMs = endDate ? new Date(endDate).getTime() : "";
  return [name, jobId || "", endMs, tz, pattern || String(every)].join(":");
}

const jobIdOf = (key: string, atMs: number): string => `repeat:${key}:${atMs}`;

/** Makes the job the occurrence at a time. */
function place(job: Job, key: string, atMs: number): void {
  const [id, delay] = [jobIdOf(key, atMs), Math.max(0, atMs - job.timestamp)];
  Object.assign(job, { id, delay, repeatJobKey: key });
  Object.assign(job.opts, { jobId: id, delay, timestamp: job.timestamp, prevMillis: atMs });
}

/** What `queue.repeat` resolves to. */
export class Repeat {
  readonly #owner: Queue | Worker;
  readonly #backend: IQueueBackend;
  readonly #settings: AdvancedRepeatOptions;

  constructor(owner: Queue | Worker) {
    this.#owner = owner;
    this.#backend = owner.getBackend();
    this.#settings = owner.opts.settings ?? {};
  }

  /** Adds or replaces a repeatable job, and returns its next job. Undefined if it has none. */
  async updateRepeatableJob(
    name: string,
    data: unknown,
    opts: JobsOptions,
  ): Promise<Job | undefined> {
    const { repeat: given = {}, jobId, prevMillis = 0, ...template } = opts;
    const { cron, ...schedule } = given as Schedule;
    if (cron !== undefined) schedule.pattern ??= cron;
    if (jobId && !prevMillis) schedule.jobId = jobId;
    const count = (schedule.count ?? 0) + 1;
    if (count > (schedule.limit ?? Infinity)) return undefined;
    const firstAtMs = await this.#firstTime(name, schedule, Math.max(Date.now(), prevMillis));
    if (!firstAtMs) return undefined;

    const { immediately = false, ...repeat } = schedule;
    const job = this.#createJob(name, data, { ...template, repeat: { ...repeat, count } });
    const key = await this.#keyOf(name, schedule);
    place(job, key, firstAtMs);

    const [, nextAtMs] = await this.#backend.getJobScheduler(key);
    const state = nextAtMs && (await this.#backend.getState(jobIdOf(key, Number(nextAtMs))));
    if (state === "waiting" || state === "prioritized") {
      // BullMQ 5 replaces only a delayed job. One that waits for a worker still runs, before the first of this call.
      const due = this.#createJob(name, data, {
        ...template,
        repeat: { ...repeat, count: count - 1 },
      });
      await this.#store(due, key, Number(nextAtMs), template);
      return job;
    }
    // BullMQ 5 runs the current slot unless that has a job, whereas an upsert would keep the delayed one.
    if (state === "delayed" && repeat.every && immediately) {
      const hasJob = (await this.#backend.getState(jobIdOf(key, firstAtMs))) !== "unknown";
      if (!hasJob) await this.#backend.removeJobScheduler(key);
    }
    await this.#store(job, key, firstAtMs, template);
    return job;
  }

  /** As in BullMQ 5, this includes the job schedulers. */
  async getRepeatableJobs(start = 0, end = -1, asc = false): Promise<RepeatableJob[]> {
    const range = await this.#backend.getJobSchedulersRange(start, end, asc);
    const keys = range.filter((_, position) => position % 2 === 0);
    return Promise.all(
      keys.map(async (key, n) => {
        const { name, endDate, tz, pattern, every } = await this.#backend.getJobSchedulerData(key);
        return {
          key,
          name: name as string,
          endDate: Number(endDate) || null,
          tz: tz || null,
          pattern: pattern || null,
          every: every || null,
          next: Number(range[2 * n + 1]),
        };
      }),
    );
  }

  getRepeatableCount(): Promise<number> {
    return this.#backend.getJobSchedulersCount();
  }

  /** Returns 0 if it existed. */
  async removeRepeatable(name: string, repeat: RepeatOptions, jobId = ""): Promise<number> {
    return this.removeRepeatableByKey(await this.#keyOf(name, { ...repeat, jobId }));
  }

  /** Returns 0 if it existed. */
  removeRepeatableByKey(key: string): Promise<number> {
    return this.#backend.removeJobScheduler(key);
  }

  /** A repeatable job of an early release keeps its key. */
  async #keyOf(name: string, schedule: Schedule): Promise<string> {
    const plainKey = plainKeyOf(name, schedule);
    const [, nextAtMs] = await this.#backend.getJobScheduler(plainKey);
    if (nextAtMs) return plainKey;
    const algorithm = this.#settings.repeatKeyHashAlgorithm ?? "md5";
    return schedule.key ?? createHash(algorithm).update(plainKey).digest("hex");
  }

  /** Unlike that of a scheduler, an interval is aligned to the epoch, and its first job waits for the next slot. */
  async #firstTime(name: string, schedule: Schedule, nowMs: number): Promise<number | undefined> {
    const { every, pattern, immediately } = schedule;
    if (every && pattern)
      throw new Error("Both .pattern and .every options are defined for this repeatable job");
    if (this.#settings.repeatStrategy === undefined) {
      if (every) return (Math.floor(nowMs / every) + (immediately ? 0 : 1)) * every;
      // BullMQ 6's cron parser would run it every minute.
      if (pattern === undefined)
        throw new Error(
          "Either .pattern or .every options must be defined for this repeatable job",
        );
    }
    const scheduler: unknown = await this.#owner.jobScheduler;
    const { repeatStrategy } = scheduler as { readonly repeatStrategy: RepeatStrategy };
    return repeatStrategy(nowMs, withZone(schedule), name);
  }

  /** Writes the scheduler together with its next job, and updates the job with the time that it got. */
  async #store(job: Job, key: string, atMs: number, template: JobsOptions): Promise<void> {
    place(job, key, atMs);
    const { tz, pattern, every, limit, startDate, endDate } = job.opts.repeat ?? {};
    const msOf = (date: RepeatOptions["endDate"]): number | undefined =>
      date ? new Date(date).getTime() : undefined;
    const repeat = {
      name: job.name,
      tz,
      pattern,
      every,
      limit,
      endDate: msOf(endDate),
      startDate: every ? atMs : msOf(startDate),
    };
    // An interval starts at the later of its start date and the timestamp.
    const timestamp = every ? Math.min(atMs, job.timestamp) : Date.now();
    // Redis cannot store a Date.
    const storable = { ...job.opts.repeat };
    for (const field of ["startDate", "endDate"] as const)
      if (storable[field] instanceof Date) storable[field] = storable[field].getTime();
    const opts = { ...job.opts, repeat: storable, timestamp, repeatJobKey: key };
    const { data } = job.asJSON();
    const [id] = await this.#backend.addJobScheduler(
      key,
      atMs,
      data,
      template,
      repeat as RepeatableOptions,
      opts,
    );
    place(job, key, Number(id.slice(id.lastIndexOf(":") + 1)));
  }

  /** BullMQ normalizes and validates the options. */
  #createJob(name: string, data: unknown, opts: JobsOptions): Job {
    const JobClass = Reflect.get(this.#owner, "Job") as typeof Job;
    const job = new JobClass(this.#owner, name, data, opts);
    (job as unknown as { validateOptions(json: unknown): void }).validateOptions(job.asJSON());
    return job;
  }
}
