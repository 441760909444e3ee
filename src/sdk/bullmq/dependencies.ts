// The children of a job. An unprocessed child blocks its parent in the mesh. When it finishes, the mesh copies its
// outcome to a variable of the parent, and wakes the parent if that was the last one.
import type { DependenciesOpts, IQueueBackend } from "bullmq";
import { OnChildFailure, type Parentage, type TaskRef } from "../../gen/mesh/v1/transaction.js";
import { requirePresent } from "../../rpc/calls/responses.js";
import { memberKey, memberOf, variableRef } from "./changes.js";
import { decodeResult, type Job, type Parent, parentOf } from "./job-format.js";
import { type MeshQueue, prefixQuery } from "./mesh-queue.js";
import { numberOf } from "./options.js";

export const OUTCOMES = ["processed", "unprocessed", "ignored", "failed"] as const;
export type Outcome = (typeof OUTCOMES)[number];

/** The outcome of an imported child that failed. If its parent has yet to fail for it, the parent says so itself. */
export const HANDLED_FAILURE = "null";

const DEFAULT_PAGE_SIZE = 20;

export function parentRef(queue: MeshQueue, { queueKey, id }: Parent): TaskRef {
  return queue.qualifiedSibling(queueKey).jobRef(id);
}

/**
 * Unless one of BullMQ's options for a failed child is set, the parent keeps waiting until the child is retried or
 * removed.
 * @param jobId undefined if the mesh numbers the child
 */
export function parentageOf(
  queue: MeshQueue,
  jobId: string | undefined,
  parent: Parent,
): Parentage {
  const keyOf = (outcome: Outcome): string =>
    jobId === undefined
      ? `${memberKey(`${outcome}/`, queue.jobKey("")).slice(0, -1)}\u0001"`
      : memberKey(`${outcome}/`, queue.jobKey(jobId));
  const { fpof, cpof, idof, rdof } = parent;
  const shared = { parent: parentRef(queue, parent), resultKey: keyOf("processed") };
  if (fpof === true)
    return { ...shared, errorKey: keyOf("failed"), onFailure: OnChildFailure.START };
  if (cpof === true)
    return { ...shared, errorKey: keyOf("ignored"), onFailure: OnChildFailure.WAKE };
  const onFailure =
    idof === true || rdof === true ? OnChildFailure.UNBLOCK : OnChildFailure.UNSPECIFIED;
  return { ...shared, errorKey: idof === true ? keyOf("ignored") : "", onFailure };
}

export async function countChildren(
  queue: MeshQueue,
  job: TaskRef,
  outcome: Outcome,
): Promise<number> {
  if (outcome === "unprocessed") return queue.count({ blocking: job });
  return (await queue.query(prefixQuery(variableRef(job, `${outcome}/`)))).count;
}

/** The children that block a job, each with its queue. */
export async function unprocessedChildren(
  queue: MeshQueue,
  job: TaskRef,
  limit = Infinity,
): Promise<(readonly [MeshQueue, Job])[]> {
  const children: (readonly [MeshQueue, Job])[] = [];
  for await (const page of queue.pages({
    blocking: job,
    end: limit === Infinity ? -1 : limit - 1,
  })) {
    const jobs = page.map(async (found) => {
      const { id, queue: meshName } = requirePresent(found.task);
      if (meshName === queue.meshName) return queue.jobOf(found);
      // Only the child knows BullMQ's name for its queue.
      const other = queue.sibling(meshName);
      return other.findJob(other.taskRef(id));
    });
    for (const child of await Promise.all(jobs)) {
      const queueKey = child && parentOf(child)?.childQueueKey;
      if (child !== undefined && queueKey !== undefined)
        children.push([queue.qualifiedSibling(queueKey), child]);
    }
  }
  return children;
}

/** The job keys of the children with an outcome, each with its result or the reason for its failure. */
export async function childrenOf(
  queue: MeshQueue,
  job: TaskRef,
  outcome: Outcome,
  limit = Infinity,
): Promise<[string, unknown][]> {
  if (outcome === "unprocessed")
    return (await unprocessedChildren(queue, job, limit)).map(([childQueue, { id }]) => [
      childQueue.jobKey(id),
      undefined,
    ]);
  const prefix = `${outcome}/`;
  const variables = await queue.list(variableRef(job, prefix), limit);
  return variables.map(({ key, value }) => [
    memberOf(prefix, key),
    JSON.parse(decodeResult(value)),
  ]);
}

/** The last child whose failure fails the job. */
export async function failedChildOf(
  queue: MeshQueue,
  job: TaskRef,
): Promise<{ readonly jobKey: string; readonly revision: number } | undefined> {
  const prefix = "failed/";
  const children = (await queue.list(variableRef(job, prefix))).map(({ key, value, revision }) => ({
    jobKey: memberOf(prefix, key),
    revision: value === HANDLED_FAILURE ? 0 : revision,
  }));
  return children.sort((a, b) => b.revision - a.revision)[0];
}

type Dependencies = Awaited<ReturnType<IQueueBackend["getDependencies"]>>;

/** Without options, returns all children. A cursor is the number of children that precede the page. */
export async function dependenciesOf(
  queue: MeshQueue,
  job: TaskRef,
  options: DependenciesOpts,
): Promise<Dependencies> {
  const requested = OUTCOMES.filter((outcome) => options[outcome]);
  const read = async (outcome: Outcome): Promise<[string, unknown][]> => {
    const cursor = numberOf(options[outcome]?.cursor) ?? 0;
    const count =
      requested.length === 0 ? Infinity : (numberOf(options[outcome]?.count) ?? DEFAULT_PAGE_SIZE);
    const children = await childrenOf(queue, job, outcome, cursor + count + 1);
    const page = children.slice(cursor, cursor + count);
    const hasValues = outcome === "processed" || outcome === "ignored";
    const value = hasValues ? Object.fromEntries(page) : page.map(([key]) => key);
    if (requested.length === 0) return [[outcome, value]];
    const cursorField = `next${outcome.charAt(0).toUpperCase()}${outcome.slice(1)}Cursor`;
    return [
      [outcome, value],
      [cursorField, children.length > cursor + count ? cursor + count : 0],
    ];
  };
  return Object.fromEntries(
    (await Promise.all((requested.length === 0 ? OUTCOMES : requested).map(read))).flat(),
  );
}
