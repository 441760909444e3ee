// BullMQ's calls that add, change and remove jobs.
import type { JobJson, JobProgress, MinimalJob, ParentKeyOpts, RetryOptions } from "bullmq";
import { TaskState } from "../../../gen/mesh/v1/task.js";
import { monotonicMs } from "../../../worker/attempts/real-time.js";
import { Additions, type Entry, type FlowEntry } from "../additions.js";
import * as bulk from "../bulk-changes.js";
import { ownerIdOf, releaseId } from "../deduplication.js";
import { checkProgressSize, jsonOf } from "../job-format.js";
import { appendBatch, appendLog, partsOf } from "../job-logs.js";
import { removeJob, removeUnprocessedChildren } from "../job-removal.js";
import * as updates from "../job-updates.js";
import type { MeshQueue } from "../mesh-queue.js";
import { forgetOpenings } from "../opening.js";
import type { OnJobAdded } from "../producer.js";
import type { Work } from "../queue-calls.js";
import { Transitions } from "../transitions.js";
import type { Result } from "./connection.js";
import { JobReadCalls } from "./job-reads.js";

export abstract class JobChangeCalls extends JobReadCalls {
  readonly #additions = new Additions(this.meshQueue, this.calls);

  // Adding

  addJob(job: JobJson, jobId: string, parentKeyOpts?: ParentKeyOpts): Promise<string> {
    return this.#additions.addJob({ job, jobId, parentKeyOpts });
  }

  addJobs(entries: Entry[], onJobAdded?: OnJobAdded): Promise<string[]> {
    return this.#additions.addBulk(entries, onJobAdded);
  }

  addFlow(entries: FlowEntry[]): Result<"addFlow"> {
    return this.#additions.addFlow(entries);
  }

  // Changing jobs

  updateData({ id = "" }: MinimalJob, data: unknown): Promise<void> {
    const mode = this.meshQueue.held.has(id) ? "send" : "plan";
    return this.calls.run({ mode, jobId: id, kind: "updateData" }, (queue) =>
      updates.updateData(queue, id, data),
    );
  }

  async updateProgress(id: string | number, progress: JobProgress): Promise<void> {
    const jobId = String(id);
    const json = jsonOf(progress) ?? "";
    checkProgressSize(jobId, json);
    await this.calls.progress.add(jobId, json, (queue, values) =>
      updates.updateProgress(queue, jobId, values),
    );
  }

  async addLog(id: string | number, logRow: unknown, keepLogs?: number): Promise<number> {
    const jobId = String(id);
    const keep = Number(keepLogs) || undefined;
    const write = (queue: MeshQueue, lines: readonly string[]): Promise<number[]> =>
      appendBatch(queue, jobId, lines, keep);
    const lengths = partsOf(String(logRow)).map(async (part) => {
      const [counts, position] = await this.calls.logs.add(jobId, part, write, keep);
      return counts[position] ?? 0;
    });
    return Math.max(...(await Promise.all(lengths)));
  }

  async clearLogs(id: string | number, keepLogs = 0): Promise<void> {
    const jobId = String(id);
    await this.calls.plan(jobId, "clearLogs", (queue) =>
      appendLog(queue, jobId, [], keepLogs || 0),
    );
  }

  changeDelay(jobId: string, delay: number): Promise<void> {
    const nowMs = Date.now();
    return this.calls.plan(jobId, "change", (queue) =>
      updates.changeDelay(queue, jobId, nowMs, delay),
    );
  }

  promote(jobId: string): Promise<void> {
    return this.calls.plan(jobId, "change", (queue) => updates.promote(queue, jobId));
  }

  async promoteJobs(): Promise<number> {
    await this.calls.planAll((queue) => bulk.moveAllToWait(queue, TaskState.DELAYED));
    return 0;
  }

  changePriority(jobId: string, priority = 0, lifo = false): Promise<void> {
    return this.calls.plan(jobId, "changePriority", (queue) =>
      updates.changePriority(queue, jobId, priority, lifo),
    );
  }

  retryFinishedJob(
    { id = "" }: MinimalJob,
    state: "failed" | "completed",
    options: RetryOptions = {},
  ): Promise<void> {
    return this.calls.plan(id, "change", (queue) => updates.retryJob(queue, id, state, options));
  }

  async retryFinishedJobs(
    state = "failed",
    _count?: number,
    timestamp = Date.now(),
  ): Promise<number> {
    const finished = state === "failed" ? TaskState.DEAD : TaskState.COMPLETED;
    await this.calls.planAll((queue) =>
      bulk.moveAllToWait(queue, finished, queue.session.clock.meshTimeOf(timestamp) + 1),
    );
    return 0;
  }

  removeChildDependency(jobId: string, parentKey: string | undefined): Promise<boolean> {
    return this.calls.plan(jobId, "detach", (queue) =>
      updates.removeFromParent(queue, jobId, String(parentKey)),
    );
  }

  // Removing

  remove(id: string | number, removeChildren: boolean): Promise<number> {
    const jobId = String(id);
    return this.calls.plan(jobId, "remove", async (queue) => {
      // BullMQ removes an active job if its lock has expired.
      if ((queue.held.get(jobId)?.lockedUntilMs ?? Infinity) < monotonicMs())
        await (await Transitions.of(queue, jobId, undefined, "removeJob")).remove();
      return Number(await removeJob(queue, jobId, removeChildren));
    });
  }

  removeUnprocessedChildren(jobId: string): Promise<void> {
    return this.calls.plan(jobId, "removeChildren", (queue) =>
      removeUnprocessedChildren(queue, jobId),
    );
  }

  drain(delayed: boolean): Promise<void> {
    return this.calls.planAll((queue) => bulk.drain(queue, delayed));
  }

  cleanJobsByState(state: string, timestamp: number, limit = 0): Promise<string[]> {
    return this.calls.planAll((queue) => bulk.clean(queue, state, timestamp, limit || Infinity));
  }

  async obliterate({ force }: { force: boolean }): Promise<number> {
    await this.calls.planAll((queue) => bulk.obliterate(queue, force));
    forgetOpenings(this.meshQueue);
    return 0;
  }

  /** Every task is in exactly one state, so there are no orphans. */
  removeOrphanedJobs(): Promise<number> {
    return Promise.resolve(0);
  }

  /** Does nothing, because only old versions of BullMQ wrote that key. */
  removeDeprecatedPriorityKey(): Promise<number> {
    return Promise.resolve(0);
  }

  // Deduplication

  getDeduplicationJobId(id: string): Promise<string | null> {
    return this.calls.read(undefined, (queue) => ownerIdOf(queue, id));
  }

  removeDeduplicationKey(id: string, jobId?: string): Promise<number> {
    const release: Work<boolean> = (queue) => releaseId(queue, id, jobId);
    return this.calls.run({ mode: "send" }, release).then(Number);
  }

  deleteDeduplicationKey(id: string): Promise<number> {
    return this.removeDeduplicationKey(id);
  }
}
