// Checks BullMQ's job schedulers after each entry. The model predicts each transaction, but not whether the backend's
// conditions protect it from concurrent ones.
import { SCHEDULER_PREFIX } from "../../../src/contract/jobs.js";
import type { Scheduler } from "../../../src/sdk/bullmq/schedulers.js";
import { type Task, type Tasks, variableName } from "./model/tasks.js";
import { check, checkEqual } from "./violation.js";

const PREFIX = variableName("jobs", "", SCHEDULER_PREFIX);

/** An ordinary job can reuse the ID of an iteration, and BullMQ treats a cancelled one as removed. */
const isIteration = ({ definition, status }: Task): boolean =>
  definition.data.includes('"scheduler":') && status !== "cancelled";

const isUpcoming = (task: Task): boolean =>
  isIteration(task) && task.status === "scheduled" && task.fence === 0 && !task.wasRetried;

export function checkSchedulers(tasks: Tasks): void {
  const nextIds = new Set<string | undefined>();
  for (const [name, { text }] of tasks.variables) {
    if (!name.startsWith(PREFIX)) continue;
    const { id, nextAtMs, data } = JSON.parse(text) as Scheduler;
    const jobId = `repeat:${id}:${nextAtMs}`;
    const job = tasks.byExternalId.get(`jobs ${jobId}`);
    check(job !== undefined, "scheduler", `the next job ${jobId} was never added`);
    const isCurrent = !isIteration(job) || job.definition.data.includes(data);
    check(isCurrent, "scheduler", `${jobId} has an old template`);
    const copies = tasks.where(
      (task) => task.externalId === jobId && task !== job && isIteration(task),
    );
    checkEqual(copies.length, 0, "scheduler", `the number of duplicates of ${jobId}`);
    nextIds.add(jobId);
  }
  for (const { externalId } of tasks.where(isUpcoming))
    check(nextIds.has(externalId), "scheduler", `${externalId} is delayed, but is not a next job`);
}
