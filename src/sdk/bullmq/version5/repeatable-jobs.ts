// Connects BullMQ 5's methods and options for repeatable jobs to `Repeat`.
import type { Job, JobScheduler, JobsOptions, Queue, RepeatOptions, Worker } from "bullmq";
import { define, original } from "./prototypes.js";
import { Repeat, withZone } from "./repeat.js";

/** BullMQ 5's `add` returns nothing for a schedule without occurrences, but that of BullMQ 6 needs a job. */
const NO_OCCURRENCE = new Error("the repeatable job has no occurrence");

export function restoreRepeat(prototype: Queue | Worker): void {
  define(prototype, {
    get repeat() {
      return Promise.resolve(new Repeat(this));
    },
  });
}

export function restoreRepeatableJobs(prototype: Queue): void {
  const add = original<Promise<Job>>(prototype, "add");
  const addJob = original<Promise<Job>>(prototype, "addJob");
  define(prototype, {
    add(name: string, data: unknown, opts?: JobsOptions) {
      const added = add(this, name, data, opts);
      if (!opts?.repeat) return added;
      return added.catch((error: unknown) => {
        if (error !== NO_OCCURRENCE) throw error;
      });
    },
    async addJob(name: string, data: unknown, opts?: JobsOptions) {
      if (!opts?.repeat) return addJob(this, name, data, opts);
      const { endDate } = opts.repeat;
      if (endDate && new Date(endDate).getTime() < Date.now())
        throw new Error("End date must be greater than current timestamp");
      const merged = { ...this.jobsOpts, ...opts };
      const job = await new Repeat(this).updateRepeatableJob(name, data, merged);
      if (job === undefined) throw NO_OCCURRENCE;
      return job;
    },
    getRepeatableJobs(start?: number, end?: number, asc?: boolean) {
      return new Repeat(this).getRepeatableJobs(start, end, asc);
    },
    async removeRepeatable(name: string, repeat: RepeatOptions, jobId?: string) {
      return (await new Repeat(this).removeRepeatable(name, repeat, jobId)) === 0;
    },
    async removeRepeatableByKey(key: string) {
      return (await new Repeat(this).removeRepeatableByKey(key)) === 0;
    },
  });
}

/** Queues and workers both compute a scheduler's next job in this method. */
export function restoreUtc(prototype: JobScheduler): void {
  const upsert = original<Promise<unknown>>(prototype, "upsertJobScheduler");
  define(prototype, {
    upsertJobScheduler(id: string, repeat: RepeatOptions, ...rest: unknown[]) {
      return upsert(this, id, withZone(repeat), ...rest);
    },
  });
}
