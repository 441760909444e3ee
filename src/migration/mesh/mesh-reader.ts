// Reads the jobs of a queue in the mesh as records.
import type { JobJson } from "bullmq";
import { TaskState } from "../../gen/mesh/v1/task.js";
import { variableRef } from "../../sdk/bullmq/changes.js";
import { claimsOf } from "../../sdk/bullmq/deduplication.js";
import { childrenOf, failedChildOf } from "../../sdk/bullmq/dependencies.js";
import {
  attemptsOf,
  isFinished,
  type Job,
  jobJsonOf,
  stateOf,
} from "../../sdk/bullmq/job-format.js";
import { MAX_KEPT_LINES, readTaskLog } from "../../sdk/bullmq/job-logs.js";
import { countJobs } from "../../sdk/bullmq/listing.js";
import { type MeshQueue, prefixQuery } from "../../sdk/bullmq/mesh-queue.js";
import { convertQueue } from "../../sdk/bullmq/opening.js";
import {
  type Children,
  type Counts,
  type JobRecord,
  type MovableState,
  STATES,
} from "../model/records.js";

/** Converts the queue first, so that neither the counts nor an export miss a job. */
export async function countsOf(queue: MeshQueue): Promise<Counts> {
  await convertQueue(queue);
  const [schedulers, ...jobs] = await countJobs(queue, ["repeat", ...STATES]);
  return {
    ...Object.fromEntries(STATES.map((state, at) => [state, jobs[at]])),
    schedulers,
  } as Counts;
}

export async function recordOf(queue: MeshQueue, job: Job): Promise<JobRecord> {
  const json = jobJsonOf(job);
  const [logs, children, claim] = await Promise.all([
    readLogs(queue, job),
    readChildren(queue, job),
    readClaim(queue, job),
  ]);
  const meshAheadMs = queue.session.clock.meshTimeOf(0);
  const mayFail = children !== undefined && children.failed.length > 0 && !isFinished(job);
  const deferredFailure =
    (mayFail ? await newFailureOf(queue, job) : undefined) ?? json.deferredFailure;
  return {
    queueKey: queue.qualifiedName,
    state: stateOf(job) as MovableState,
    job: { ...json, deferredFailure } as JobJson,
    dueAtMs: job.state === TaskState.DELAYED ? (job.task.runAtMs ?? 0) - meshAheadMs : undefined,
    logs,
    blocksParent: job.blocks,
    children,
    ...claim,
  };
}

/** Few jobs have a log. Appending nothing returns its length over a stream, which costs less than a read. */
async function readLogs(queue: MeshQueue, { task: { id } }: Job): Promise<string[]> {
  const { count } = await queue.session.call("appendTaskLog", {
    id,
    messages: [],
    keep: MAX_KEPT_LINES,
  });
  return count === 0 ? [] : readTaskLog(queue, id);
}

/** Redis stores this in the parent when the child fails. The backend derives it when the parent starts. */
async function newFailureOf(queue: MeshQueue, job: Job): Promise<string | undefined> {
  const child = await failedChildOf(queue, queue.taskRef(job.task.id));
  const isNew = child !== undefined && child.revision > (attemptsOf(job).failedForChild ?? 0);
  return isNew ? `child ${child.jobKey} failed` : undefined;
}

async function readChildren(queue: MeshQueue, job: Job): Promise<Children | undefined> {
  const ref = queue.taskRef(job.task.id);
  // The outcomes outlast the children. They are the only variables of a job apart from its changes.
  const { count } = await queue.query(prefixQuery(variableRef(ref, "")));
  if (job.blockers === 0 && count === Object.keys(job.changes).length) return undefined;
  const [processed, ignored, failed] = await Promise.all([
    childrenOf(queue, ref, "processed"),
    childrenOf(queue, ref, "ignored"),
    childrenOf(queue, ref, "failed"),
  ]);
  if (job.blockers + processed.length + ignored.length + failed.length === 0) return undefined;
  return {
    unprocessed: job.blockers,
    processed: processed.map(([key, result]) => [key, JSON.stringify(result)]),
    ignored: ignored.map(([key, reason]) => [key, String(reason)]),
    failed: failed.map(([key]) => key),
  };
}

async function readClaim(
  queue: MeshQueue,
  job: Job,
): Promise<Pick<JobRecord, "claim" | "follower">> {
  for (const claim of claimsOf(queue, job.envelope.opts.deduplication?.id)) {
    const variable = await queue.readText(claim.variable);
    if (variable?.value !== job.id) continue;
    const follower = await queue.findJob(claim.follower);
    return { claim: { ttlMs: variable.ttlMs }, follower: follower && jobJsonOf(follower) };
  }
  return {};
}
