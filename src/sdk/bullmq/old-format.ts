// Converts what release 0.2 stored. Its jobs are unlisted tasks, its flows and deduplication IDs are variables, and its
// counters are encrypted like any other variable. Several processes can run each step at the same time.
import { TRANSACTION_LIMITS } from "../../contract/input/transaction-limits.js";
import { PARENT_DELAY_MS } from "../../contract/jobs.js";
import { TaskState } from "../../gen/mesh/v1/task.js";
import type { Change, Transaction } from "../../gen/mesh/v1/transaction.js";
import {
  atEnd,
  awaitingChildren,
  cappedMs,
  deleteTask,
  edit,
  exists,
  hasRevision,
  inState,
  isSet,
  memberKey,
  memberOf,
  RELEASED,
  variableRef,
  when,
  write,
} from "./changes.js";
import { Claim } from "./deduplication.js";
import { countChildren, OUTCOMES, parentageOf } from "./dependencies.js";
import { isFinished, type Job, listingOf, parentOf, writeChanges } from "./job-format.js";
import { WINDOW_KEY } from "./limiter.js";
import type { MeshQueue } from "./mesh-queue.js";
import { COUNTER_KEY } from "./names.js";
import { claimFor } from "./producer.js";

const PAGE_SIZE = TRANSACTION_LIMITS.queries;
/** A variable of the queue, for each waiting parent. */
const WAITING_PREFIX = "waiting/";
/** A variable of the queue, for each deduplication ID: {id, taskId}. */
const CLAIM_PREFIX = "deduplication/";

/** By task ID, so that the children of one parent share its conversion. */
const IN_FLIGHT = new WeakMap<MeshQueue, Map<string, Promise<void>>>();

/** Converts the deduplication IDs and the counters. */
export async function convertVariables(queue: MeshQueue): Promise<void> {
  await Promise.all([
    convertClaims(queue),
    ...[COUNTER_KEY, WINDOW_KEY].map((key) => convertCounter(queue, key)),
  ]);
}

/** Whether the job's parent still tracks it in a variable. */
export function hasOldParent(job: Job): boolean {
  const parent = parentOf(job);
  return parent?.taskId !== undefined && parent.childQueueKey === undefined;
}

/** Lists a job. If it belongs to a flow, attaches its children to it, and it to its parent. */
export async function convertJob(queue: MeshQueue, job: Job): Promise<void> {
  await convertBranchOnce(queue, job);
  if (!hasOldParent(job)) return;
  const { queueKey = "", taskId = "" } = parentOf(job) ?? {};
  const parentQueue = queue.qualifiedSibling(queueKey);
  const parent = await parentQueue.findJob(parentQueue.taskRef(taskId));
  if (parent === undefined) return;
  await convertBranchOnce(parentQueue, parent);
  if (job.state !== TaskState.RUNNING) return;
  // The parent does not wait for a child that has been retried.
  const conditions = [exists(inState(queue.taskRef(job.task.id), job.state))];
  await transact(queue, attach(queue, job, parentQueue, parent), { conditions });
}

function convertBranchOnce(queue: MeshQueue, job: Job): Promise<void> {
  const { id } = job.task;
  const inFlight = IN_FLIGHT.get(queue) ?? new Map<string, Promise<void>>();
  const conversion =
    inFlight.get(id) ?? convertBranch(queue, job).finally(() => inFlight.delete(id));
  IN_FLIGHT.set(queue, inFlight.set(id, conversion));
  return conversion;
}

async function convertBranch(queue: MeshQueue, job: Job): Promise<void> {
  const { task, state, envelope, changes } = job;
  const ref = queue.taskRef(task.id);
  const { completedMs, deadMs } = task.retention ?? {};
  const wasRemoved = isFinished(job) && (state === TaskState.DEAD ? deadMs : completedMs) === 0;
  const own = [listingOf(ref, job)];
  if (wasRemoved) own.push(deleteTask(inState(ref, state)));
  if (!(envelope.hasChildren ?? envelope.hasChanges ?? task.fence > 0)) return transact(queue, own);

  const children = await attachChildren(queue, job);
  const isWaiting =
    state === TaskState.DELAYED && (task.runAtMs ?? 0) - (task.createdAtMs ?? 0) > PARENT_DELAY_MS;
  // A parent keeps waiting if its producer died before it had added every child.
  let isComplete = !children.includes(undefined);
  if (isWaiting && task.fence === 0 && children.length === 0) {
    const counts = await Promise.all(OUTCOMES.map((one) => countChildren(queue, ref, one)));
    isComplete = counts.some((count) => count > 0);
  }
  if (isWaiting) {
    const delayMs = task.fence > 0 ? 0 : cappedMs(envelope.opts.delay);
    const mayStart = changes.failure !== undefined || "continues" in changes;
    const placement = mayStart ? atEnd(true) : awaitingChildren(delayMs);
    own.push(edit(inState(ref, state), { placement }));
  }
  const rest = children.filter((change) => change !== undefined);
  while (rest.length > PAGE_SIZE)
    await transact(queue, [...own.splice(0), ...rest.splice(0, PAGE_SIZE)]);
  if (isComplete)
    rest.push(edit(inState(ref, TaskState.WAITING_FOR_CHILDREN), { placement: RELEASED }));
  await transact(queue, [...own, ...rest, write(queue.variable(WAITING_PREFIX + task.id))]);
}

/** One change for each child that the job tracks in a variable, or undefined if that child does not exist. */
async function attachChildren(queue: MeshQueue, job: Job): Promise<(Change | undefined)[]> {
  const ref = queue.taskRef(job.task.id);
  const changes = (await queue.list(variableRef(ref, "unprocessed/"))).map(async (stored) => {
    const { queue: queueKey, id } = JSON.parse(stored.value) as { queue: string; id: string };
    const childQueue = queue.qualifiedSibling(queueKey);
    const child = await childQueue.findJob(inState(childQueue.jobRef(id)));
    if (child === undefined) return undefined;
    const variable = variableRef(ref, stored.key);
    if (child.state === TaskState.CANCELLED) return write(variable);
    if (child.externalId === undefined) await convertBranchOnce(childQueue, child);
    return when([isSet(variable)], ...attach(childQueue, child, queue, job));
  });
  return Promise.all(changes);
}

/** Makes a child block its parent in the mesh, instead of the parent's variable for it. */
function attach(queue: MeshQueue, child: Job, parentQueue: MeshQueue, { id, task }: Job): Change[] {
  const keys = { id, queueKey: parentQueue.qualifiedName, childQueueKey: queue.qualifiedName };
  const parent = { ...parentOf(child), ...keys };
  const [ref, owner] = [queue.taskRef(child.task.id), parentQueue.taskRef(task.id)];
  return [
    ...OUTCOMES.map((one) =>
      write(variableRef(owner, memberKey(`${one}/`, queue.jobKey(child.id)))),
    ),
    edit(ref, { parentage: parentageOf(queue, child.id, parent) }),
    ...writeChanges(ref, { parent }),
  ];
}

async function convertClaims(queue: MeshQueue): Promise<void> {
  const claims = await queue.list(queue.variable(CLAIM_PREFIX));
  const converted = claims.map(async ({ key, value, ttlMs, revision }) => {
    const { id, taskId } = JSON.parse(value) as { id: string; taskId: string };
    let owner = await queue.findJob(queue.taskRef(taskId));
    if (owner !== undefined && owner.externalId === undefined) {
      await convertJob(queue, owner);
      owner = await queue.findJob(queue.taskRef(taskId));
    }
    const isFreed = ttlMs === undefined && owner !== undefined && isFinished(owner);
    const claim = new Claim(queue, memberOf(CLAIM_PREFIX, key), true);
    const changes = isFreed ? [] : claimFor(queue, claim, id, owner?.task.id, ttlMs);
    const old = queue.variable(key);
    await transact(queue, [...changes, write(old)], { conditions: [hasRevision(old, revision)] });
  });
  await Promise.all(converted);
}

/** If the variable has changed since it was read, it is a counter already. */
async function convertCounter(queue: MeshQueue, key: string): Promise<void> {
  const counter = queue.variable(key);
  const stored = await queue.read<number>(counter);
  if (stored === undefined) return;
  const change = write(counter, { $case: "counter", value: stored.value }, { keepsTtl: true });
  await transact(queue, [change], { conditions: [hasRevision(counter, stored.revision)] });
}

async function transact(
  queue: MeshQueue,
  changes: Change[],
  fields?: Partial<Transaction>,
): Promise<void> {
  await queue.transact(changes, fields, { scope: queue.callerScope });
}
