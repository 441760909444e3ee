// Adds jobs and flows, in the order of the calls.
import type { JobJson, ParentKeyOpts } from "bullmq";
import type { Task } from "../../gen/mesh/v1/task.js";
import { addDeduplicated } from "./deduplication.js";
import { addDependencies, adoptChild, findParent } from "./dependencies.js";
import type { Envelope, Parent } from "./job-format.js";
import type { MeshQueue } from "./mesh-queue.js";
import { checkJob, type Draft, draftOf, submitDraft } from "./submission.js";

export interface NewJob {
  readonly job: JobJson;
  readonly jobId: string | undefined;
  readonly parentKeyOpts?: ParentKeyOpts | undefined;
}

interface AddedJob {
  readonly id: string;
  readonly taskId: string;
}

/** Sends a draft once the jobs that were added before it have been sent. Call it once, if at all. */
export type Send = (draft: Draft) => Promise<Task | undefined>;

/** Returns the IDs of the jobs. For a duplicate, it returns the ID of the existing job. */
export async function addJobs(queue: MeshQueue, jobs: readonly NewJob[]): Promise<string[]> {
  const added = Promise.all(startAdding(queue, jobs, new Map()));
  queue.lastAdded = added.catch(() => undefined);
  return (await added).map(({ id }) => id);
}

/**
 * Adds the levels of flows from the top, so that a parent exists before its children do.
 * @returns the ID of each job, or why it or an ancestor was not added
 */
export async function addFlows(
  nodes: readonly (NewJob & { readonly queue: MeshQueue })[],
): Promise<[Error | null, string | number][]> {
  for (const { queue, job } of nodes) checkJob(queue, job);
  const keyOf = ({ queue, jobId }: (typeof nodes)[number]): string => queue.jobKey(jobId ?? "");
  const results = new Map<NewJob, AddedJob | Error>();
  const taskIds = new Map<string, string>();
  const errors = new Map<string | undefined, Error>();
  for (
    let remaining = nodes;
    remaining.length > 0;
    remaining = remaining.filter((node) => !results.has(node))
  ) {
    const pendingKeys = new Set(remaining.map(keyOf));
    const level = remaining.filter(({ job }) => !pendingKeys.has(job.parentKey ?? ""));
    // A job that names itself or a descendant as its parent fails the parent lookup.
    const byQueue = new Map<MeshQueue, (typeof nodes)[number][]>();
    for (const node of level.length > 0 ? level : remaining) {
      const error = errors.get(node.job.parentKey);
      if (error !== undefined) {
        results.set(node, error);
        errors.set(keyOf(node), error);
      } else if (byQueue.get(node.queue)?.push(node) === undefined) byQueue.set(node.queue, [node]);
    }
    const additions = [...byQueue].flatMap(([queue, toAdd]) =>
      startAdding(queue, toAdd, taskIds).map(async (addition, index) => {
        const node = toAdd[index] as (typeof nodes)[number];
        const result = await addition.catch((error: unknown) => error as Error);
        results.set(node, result);
        if (result instanceof Error) errors.set(keyOf(node), result);
        else taskIds.set(keyOf(node), result.taskId);
      }),
    );
    await Promise.all(additions);
  }
  // BullMQ checks only the results of the roots, so it would not notice a missing child.
  const [failure] = [...errors.values()].filter(
    (error) => !("code" in error) || typeof error.code !== "number",
  );
  if (failure !== undefined) throw failure;
  return nodes.map((node) => {
    const result = results.get(node) as AddedJob | Error;
    return result instanceof Error ? [result, 0] : [null, result.id];
  });
}

/** @param parents the task IDs of parents that are known, by job key */
function startAdding(
  queue: MeshQueue,
  jobs: readonly NewJob[],
  parents: ReadonlyMap<string, string>,
): Promise<AddedJob>[] {
  for (const { job } of jobs) checkJob(queue, job);
  const drafts = draftAll(queue, jobs, parents);
  return jobs.map((_, index) => {
    const previous = queue.lastSent;
    let markSent = (): void => undefined;
    queue.lastSent = new Promise<void>((resolve) => (markSent = resolve));
    const send: Send = async (draft) => {
      await previous;
      const existing = submitDraft(queue, draft);
      markSent();
      return existing;
    };
    return drafts
      .then((allDrafts) => addDraft(queue, allDrafts[index] as Draft | Error, send))
      .finally(() => void previous.then(markSent));
  });
}

async function addDraft(queue: MeshQueue, draft: Draft | Error, send: Send): Promise<AddedJob> {
  if (draft instanceof Error) throw draft;
  const { id, opts, parent } = draft.envelope;
  const sendOnce: Send = async (toAdd) => {
    const existing = await send(toAdd);
    if (existing === undefined) return undefined;
    if (parent !== undefined) await adoptChild(queue, existing, parent);
    await queue.variables.publish({ event: "duplicated", jobId: id });
    return existing;
  };
  if (opts.deduplication !== undefined) return addDeduplicated(queue, draft, sendOnce);
  return { id, taskId: (await sendOnce(draft))?.id ?? draft.request.id };
}

/** Gives the jobs their IDs, and registers them with their parents. */
async function draftAll(
  queue: MeshQueue,
  jobs: readonly NewJob[],
  knownParents: ReadonlyMap<string, string>,
): Promise<(Draft | Error)[]> {
  const withoutIdCount = jobs.filter(({ jobId }) => !jobId).length;
  const lookups = new Map<string, Promise<Parent | Error>>();
  const parentOf = async ({
    job: { parent, parentKey = "" },
  }: NewJob): Promise<Parent | Error | undefined> => {
    if (parent === undefined) return undefined;
    const lookup = lookups.get(parentKey) ?? findParent(queue, parent, knownParents.get(parentKey));
    lookups.set(parentKey, lookup);
    const found = await lookup;
    return found instanceof Error ? found : { ...parent, id: found.id, taskId: found.taskId };
  };
  const hasParents = jobs.some(({ job }) => job.parent !== undefined);
  const [firstNumber, retention, parents] = await Promise.all([
    withoutIdCount > 0 ? queue.numbers.allocate(withoutIdCount) : 0,
    queue.settings.retentionFor(jobs.map(({ job }) => job.opts)),
    hasParents ? Promise.all(jobs.map(parentOf)) : [],
    queue.watchesReady,
  ]);
  let number = firstNumber - 1;
  const drafts = jobs.map(({ job, jobId, parentKeyOpts }, index) => {
    const parent = parents[index];
    if (parent instanceof Error) return parent;
    const envelope: Envelope = {
      id: jobId || String((number += 1)),
      name: job.name,
      opts: job.opts,
      timestamp: job.timestamp,
      parent,
      scheduler: job.repeatJobKey,
      hasChildren: parentKeyOpts?.addToWaitingChildren === true || undefined,
    };
    return draftOf(queue, envelope, job.data, retention, !jobId);
  });
  if (hasParents)
    await addDependencies(
      queue,
      drafts.filter((draft) => "envelope" in draft),
    );
  return drafts;
}
