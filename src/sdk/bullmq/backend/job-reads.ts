// BullMQ's calls that read jobs, their lists and their children.
import type { DependenciesOpts, JobJson, JobState, JobType } from "bullmq";
import { TaskState } from "../../../gen/mesh/v1/task.js";
import type { TaskRef } from "../../../gen/mesh/v1/transaction.js";
import { childrenOf, countChildren, dependenciesOf, type Outcome } from "../dependencies.js";
import { unsupported } from "../errors.js";
import { attemptsOf, decodeResult, type Job, jobJsonOf, stateOf } from "../job-format.js";
import { readLog } from "../job-logs.js";
import { countByPriority, countJobs, listJobs } from "../listing.js";
import type { MeshQueue } from "../mesh-queue.js";
import { type Result, sliceRange } from "./connection.js";
import { QueueWideCalls } from "./queue.js";

export abstract class JobReadCalls extends QueueWideCalls {
  async getJobData(id: string | number): Promise<JobJson | undefined> {
    const job = this.calls.listedJobs.get(String(id)) ?? (await this.#job(id));
    return job && jobJsonOf(job);
  }

  async getState(jobId: string): Promise<JobState | "unknown"> {
    const job = await this.#job(jobId);
    return job === undefined ? "unknown" : stateOf(job);
  }

  async isJobInState(state: string, jobId: string): Promise<boolean> {
    return (await this.getState(jobId)) === (state === "wait" ? "waiting" : state);
  }

  /**
   * 1 if completed, 2 if failed, -1 if it does not exist, and otherwise 0.
   * @param withValue set by `waitUntilFinished`, in which a rejection would end the process. It throws a -1 instead.
   */
  async isFinished(jobId: string, withValue = false): Result<"isFinished"> {
    if (!withValue) return (await this.#outcome(jobId))[0];
    return this.patiently(async () => {
      const outcome = await this.#outcome(jobId);
      // The job may have been removed as it finished. `waitUntilFinished` must get that event before this response.
      if (outcome[0] === -1)
        await Promise.all(
          Array.from(this.meshQueue.listeners.keys(), (reader) => reader.catchUp()),
        );
      return outcome;
    }).catch((error: unknown): [number, string] => [-1, (error as Error).message]);
  }

  async getJobLogs(
    id: string | number,
    start: number,
    end: number,
    asc: boolean,
  ): Result<"getJobLogs"> {
    const jobId = String(id);
    const lines = await this.calls.read(jobId, (queue) => readLog(queue, jobId));
    return { count: lines.length, logs: sliceRange(asc ? lines : lines.reverse(), start, end) };
  }

  getCounts(types: JobType[], delayedBefore?: number): Promise<number[]> {
    return this.calls.read(undefined, (queue) => countJobs(queue, types, delayedBefore));
  }

  getCountsPerPriority(priorities: number[]): Promise<number[]> {
    return this.calls.read(undefined, (queue) => countByPriority(queue, priorities));
  }

  async getRanges(types: JobType[], start = 0, end = -1, asc = false): Result<"getRanges"> {
    const lists = await this.calls.read(undefined, (queue) =>
      listJobs(queue, types, start, end, asc),
    );
    for (const job of lists.flat()) this.calls.listedJobs.set(job.id, job);
    setImmediate(() => this.calls.listedJobs.clear());
    return lists.map((jobs) => jobs.map(({ id }) => id) as [string]);
  }

  getDependencyCounts(jobId: string, types: string[]): Promise<number[]> {
    return this.#readChildren(jobId, (queue, job) =>
      Promise.all(types.map((type) => countChildren(queue, job, type as Outcome))),
    );
  }

  getDependencies(jobId: string, options: DependenciesOpts): Result<"getDependencies"> {
    return this.#readChildren(jobId, (queue, job) => dependenciesOf(queue, job, options));
  }

  async getProcessedChildrenValues(jobId: string): Promise<Record<string, string>> {
    const children = await this.#readChildren(jobId, (queue, job) =>
      childrenOf(queue, job, "processed"),
    );
    return Object.fromEntries(children.map(([key, value]) => [key, JSON.stringify(value)]));
  }

  async getIgnoredChildrenFailures(jobId: string): Promise<Record<string, string>> {
    const children = await this.#readChildren(jobId, (queue, job) =>
      childrenOf(queue, job, "ignored"),
    );
    return Object.fromEntries(children) as Record<string, string>;
  }

  /** BullMQ uses it for the children of a job. */
  paginate(key: string, { start, end }: { start: number; end: number }): Result<"paginate"> {
    const [, jobId = "", kind] =
      /^(.*):(processed|dependencies)$/s.exec(key.slice(this.qualifiedName.length + 1)) ?? [];
    if (kind === undefined)
      return Promise.reject(unsupported(`paginating ${key}`, "use getJobs or getDependencies"));
    return this.#readChildren(jobId, async (queue, parent) => {
      const children = await childrenOf(queue, parent, kind === "processed" ? kind : "unprocessed");
      const page = sliceRange(children, start, end);
      const jobs = page.map(([child]) => {
        const { prefix, queueName, id } = queue.parseJobKey(child);
        return queue.sibling(queueName, prefix).findJob(id);
      });
      return {
        cursor: "0",
        total: children.length,
        items: page.map(([id, v]) => (kind === "processed" ? { id, v } : { id })),
        // As on Redis, these jobs have no IDs.
        jobs: (await Promise.all(jobs)).flatMap((job) =>
          job === undefined ? [] : { ...jobJsonOf(job), id: undefined as never },
        ),
      };
    });
  }

  #job(id: string | number): Promise<Job | undefined> {
    return this.calls.read(String(id), (queue) => queue.findJob(String(id)));
  }

  async #outcome(jobId: string): Promise<[number, string]> {
    const job = await this.#job(jobId);
    if (job === undefined) return [-1, `Missing key for job ${this.toKey(jobId)}. isFinished`];
    if (job.state === TaskState.COMPLETED) return [1, decodeResult(job.task.result)];
    return job.state === TaskState.DEAD ? [2, attemptsOf(job).failedReason ?? ""] : [0, ""];
  }

  #readChildren<T>(
    id: string | number,
    read: (queue: MeshQueue, job: TaskRef) => Promise<T>,
  ): Promise<T> {
    const jobId = String(id);
    return this.calls.read(jobId, (queue) => {
      const job = queue.held.get(jobId)?.job;
      return read(queue, job === undefined ? queue.jobRef(jobId) : queue.taskRef(job.task.id));
    });
  }
}
