// Turns unlisted tasks into jobs. Release 0.2 stored every job that way, and other clients, such as the outbox, still
// do. A job is adopted when it is read or started, and all are adopted before a list or a count.
import { setTimeout as sleep } from "node:timers/promises";
import { MAX_PRIORITY } from "../../contract/input/define-task.js";
import { TRANSACTION_LIMITS } from "../../contract/input/transaction-limits.js";
import { PARENT_DELAY_MS } from "../../contract/jobs.js";
import { type Task, TaskState, TaskStatus } from "../../gen/mesh/v1/task.js";
import { TaskFilter } from "../../gen/mesh/v1/task_selection.js";
import { ListTasksRequest } from "../../gen/mesh/v1/task_service.js";
import type { Change, TaskRef } from "../../gen/mesh/v1/transaction.js";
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
  not,
  parked,
  RELEASED,
  variableRef,
  when,
  write,
} from "./changes.js";
import { Claim } from "./deduplication.js";
import { countChildren, OUTCOMES, parentageOf } from "./dependencies.js";
import { isFinished, type Job, parentOf, priorityOf, writeChanges } from "./job-format.js";
import type { Adopter, MeshQueue } from "./mesh-queue.js";
import { draftOf } from "./producer.js";

const { PENDING, SCHEDULED, COMPLETED, DEAD, CANCELLED } = TaskStatus;
const STATUSES = [PENDING, SCHEDULED, COMPLETED, DEAD, CANCELLED];
const PAGE_SIZE = TRANSACTION_LIMITS.queries;
/** How often, and for how long, an adoption checks a flow that a process of release 0.2 is still building. */
const FLOW_POLLS = { count: 40, intervalMs: 50 };
/** Covers the error of the estimate of the mesh's clock, and submissions that are still in flight. */
const CLOCK_MARGIN_MS = 10_000;

// How release 0.2 stored flows and deduplication IDs.
/** A variable of the queue, for each waiting parent. */
const WAITING_PREFIX = "waiting/";
/** A variable of the queue, for each deduplication ID: {id, taskId}. */
const CLAIM_PREFIX = "deduplication/";

/** Whether the job's parent still tracks it in a variable. */
export function hasOldParent(job: Job): boolean {
  const parent = parentOf(job);
  return parent?.taskId !== undefined && parent.childQueueKey === undefined;
}

export class Adoption implements Adopter {
  readonly #queue: MeshQueue;
  /** By status: the unlisted tasks that the last pass left, because they have another type. */
  readonly #otherTasks = new Map<TaskStatus, number>();
  /** By task ID, so that the children of one parent share its adoption. */
  readonly #inFlight = new Map<string, Promise<void>>();
  /** When the last two passes began, on the mesh's clock. One pass can miss a job that changes its status. */
  #passStartsMs: [earlier?: number | undefined, latest?: number] = [];
  #pass: Promise<void> | undefined;
  #claims: Promise<void> | undefined;
  #hasConvertedClaims = false;

  constructor(queue: MeshQueue) {
    this.#queue = queue;
  }

  async withAllJobs<T>(read: () => Promise<T>): Promise<T> {
    const [result, statuses] = await Promise.all([read(), this.#statusesToAdopt()]);
    if (statuses.length === 0) return result;
    // A pass that is in flight may have missed the newest jobs.
    await this.#pass;
    await (this.#pass ??= this.#adoptAll().finally(() => (this.#pass = undefined)));
    return read();
  }

  claimsReady(): Promise<void> | undefined {
    if (this.#hasConvertedClaims) return undefined;
    return (this.#claims ??= this.#convertClaims().then(
      () => void (this.#hasConvertedClaims = true),
      (error: unknown) => {
        this.#claims = undefined;
        throw error;
      },
    ));
  }

  async adopt(job: Job): Promise<void> {
    await this.adoptBranch(job);
    if (!hasOldParent(job)) return;
    const { queueKey = "", taskId = "" } = parentOf(job) ?? {};
    const parentQueue = this.#queue.qualifiedSibling(queueKey);
    const parent = await readJob(parentQueue, parentQueue.taskRef(taskId));
    if (parent === undefined) return;
    await parentQueue.adoption.adoptBranch(parent);
    if (job.state !== TaskState.RUNNING) return;
    // The parent does not wait for a child that has been retried, or that was added during its adoption.
    const conditions = [exists(inState(this.#queue.taskRef(job.task.id), job.state))];
    await this.#queue.transact(
      attach(this.#queue, job, parentQueue, parent),
      { conditions },
      { scope: this.#queue.callerScope },
    );
  }

  adoptBranch(job: Job): Promise<void> {
    const { id } = job.task;
    const adoption =
      this.#inFlight.get(id) ??
      this.#adoptWithChildren(job).finally(() => this.#inFlight.delete(id));
    this.#inFlight.set(id, adoption);
    return adoption;
  }

  async #adoptWithChildren(job: Job, polls = 0): Promise<void> {
    const queue = this.#queue;
    const { task, state, envelope, changes } = job;
    const ref = queue.taskRef(task.id);
    const { completedMs, deadMs } = task.retention ?? {};
    const wasRemoved = isFinished(job) && (state === TaskState.DEAD ? deadMs : completedMs) === 0;
    const priority = task.priority === MAX_PRIORITY ? undefined : MAX_PRIORITY;
    const rank = queue.session.rankOf(priorityOf(job));
    const own = [edit(ref, { externalId: job.id, rank, priority })];
    if (wasRemoved) own.push(deleteTask(inState(ref, state)));
    if (!(envelope.hasChildren ?? envelope.hasChanges ?? task.fence > 0)) {
      await queue.transact(own, {}, { scope: queue.callerScope });
      return;
    }

    const children = await this.#attachChildren(job);
    const isWaiting =
      state === TaskState.DELAYED &&
      (task.runAtMs ?? 0) - (task.createdAtMs ?? 0) > PARENT_DELAY_MS;
    // Release 0.2 submits a parent, then writes a variable for each child, and then submits the children.
    let isComplete = !children.includes(undefined);
    if (isWaiting && task.fence === 0 && children.length === 0) {
      const counts = await Promise.all(OUTCOMES.map((one) => countChildren(queue, ref, one)));
      isComplete = counts.some((count) => count > 0);
    }
    // Its workers cannot release a parked parent, and do not wait for children that are attached.
    const isChanging = !isComplete || (state === TaskState.RUNNING && children.length > 0);
    if (isChanging && polls < FLOW_POLLS.count) {
      await sleep(FLOW_POLLS.intervalMs);
      const current = await readJob(queue, ref);
      return current && this.#adoptWithChildren(current, polls + 1);
    }
    if (isWaiting) {
      const delayMs = task.fence > 0 ? 0 : cappedMs(envelope.opts.delay);
      const placement =
        changes.failure !== undefined || "continues" in changes
          ? atEnd(true)
          : awaitingChildren(delayMs);
      own.push(edit(inState(ref, state), { placement }));
    }
    const rest = children.filter((change) => change !== undefined);
    while (rest.length > PAGE_SIZE)
      await queue.transact(
        [...own.splice(0), ...rest.splice(0, PAGE_SIZE)],
        {},
        { scope: queue.callerScope },
      );
    if (isComplete)
      rest.push(edit(inState(ref, TaskState.WAITING_FOR_CHILDREN), { placement: RELEASED }));
    await queue.transact(
      [...own, ...rest, write(queue.variable(WAITING_PREFIX + task.id))],
      {},
      { scope: queue.callerScope },
    );
  }

  /** One change for each child that the job tracks in a variable, or undefined if that child does not exist yet. */
  async #attachChildren(job: Job): Promise<(Change | undefined)[]> {
    const queue = this.#queue;
    const ref = queue.taskRef(job.task.id);
    const changes = (await queue.list(variableRef(ref, "unprocessed/"))).map(async (stored) => {
      const { queue: queueKey, id } = JSON.parse(stored.value) as { queue: string; id: string };
      const childQueue = queue.qualifiedSibling(queueKey);
      const found = await childQueue.findTask(inState(childQueue.jobRef(id)));
      if (found === undefined) return undefined;
      const variable = variableRef(ref, stored.key);
      if (found.state === TaskState.CANCELLED) return write(variable);
      const child = childQueue.jobOf(found);
      if (found.externalId === undefined) await childQueue.adoption.adoptBranch(child);
      return when([isSet(variable)], ...attach(childQueue, child, queue, job));
    });
    return Promise.all(changes);
  }

  async #countUnlisted(status: TaskStatus): Promise<number> {
    return (await this.#queue.query({ kind: { $case: "unlisted", value: status } })).count;
  }

  async #statusesToAdopt(): Promise<TaskStatus[]> {
    const counts = await Promise.all(STATUSES.map((status) => this.#countUnlisted(status)));
    return STATUSES.filter(
      (status, index) => counts[index] !== 0 && counts[index] !== this.#otherTasks.get(status),
    );
  }

  /**
   * Pending jobs keep their order meanwhile. An unlisted task starts before the listed ones if it has the highest
   * priority, so the newest of those is adopted first. The others start later, so the most urgent is adopted first.
   */
  async #adoptAll(): Promise<void> {
    const queue = this.#queue;
    const statuses = await this.#statusesToAdopt();
    const startMs = queue.session.clock.meshTimeOf(Date.now());
    // In a queue that native tasks share, every count needs a pass. It must not read their whole history.
    const [fromMs, latestMs] = this.#passStartsMs;
    for (const status of statuses) {
      const fields = { queues: [queue.meshName], types: [queue.taskType], statuses: [status] };
      const filter = { ...TaskFilter.decode(new Uint8Array()), ...fields, fromMs };
      const request = { ...ListTasksRequest.decode(new Uint8Array()), filter, limit: PAGE_SIZE };
      const prioritized: { id: string; priority: number }[] = [];
      let [cursor, adopted, remaining] = ["", 0, await this.#countUnlisted(status)];
      const before = remaining;
      do {
        const page = await queue.session.call("listTasks", {
          ...request,
          cursor,
          linearizable: true,
        });
        // Other lists order tasks that have the same time by their adoption.
        const tasks = status === PENDING ? page.tasks : page.tasks.toReversed();
        const isLater = ({ priority }: Task): boolean =>
          status === PENDING && priority < MAX_PRIORITY;
        for (const { id, priority } of tasks.filter(isLater)) prioritized.push({ id, priority });
        adopted += await this.#adoptTasks(tasks.filter((task) => !isLater(task)));
        [cursor, remaining] = [page.nextCursor, await this.#countUnlisted(status)];
      } while (cursor !== "" && remaining > prioritized.length);
      prioritized.reverse().sort((a, b) => b.priority - a.priority);
      while (prioritized.length > 0)
        adopted += await this.#adoptTasks(prioritized.splice(0, PAGE_SIZE));
      this.#otherTasks.set(status, adopted === 0 && remaining === before ? remaining : 0);
    }
    this.#passStartsMs = [latestMs, Math.floor(startMs) - CLOCK_MARGIN_MS];
  }

  /** Returns how many of them were unlisted. */
  async #adoptTasks(tasks: readonly { readonly id: string }[]): Promise<number> {
    const queue = this.#queue;
    const found = await Promise.all(tasks.map(({ id }) => queue.findTask(queue.taskRef(id))));
    const jobs = found.flatMap((one) =>
      one && one.externalId === undefined ? queue.jobOf(one) : [],
    );
    return (await Promise.all(jobs.map((job) => this.adopt(job)))).length;
  }

  async #convertClaims(): Promise<void> {
    const queue = this.#queue;
    const claims = await queue.list(queue.variable(CLAIM_PREFIX));
    const converted = claims.map(async ({ key, value, ttlMs, revision }) => {
      const { id, taskId } = JSON.parse(value) as { id: string; taskId: string };
      const owner = await queue.findJob(queue.taskRef(taskId));
      const isFreed = ttlMs === undefined && owner !== undefined && isFinished(owner);
      const claim = new Claim(queue, memberOf(CLAIM_PREFIX, key), true);
      const changes = isFreed ? [] : claimFor(queue, claim, id, owner?.task.id, ttlMs);
      const old = queue.variable(key);
      await queue.transact(
        [...changes, write(old)],
        { conditions: [hasRevision(old, revision)] },
        { scope: queue.callerScope },
      );
    });
    await Promise.all(converted);
  }
}

/** Reads a job without adopting it. */
async function readJob(queue: MeshQueue, ref: TaskRef): Promise<Job | undefined> {
  const found = await queue.findTask(ref);
  return found && queue.jobOf(found);
}

/** Makes a child block its parent in the mesh, instead of the parent's variable for it. */
function attach(queue: MeshQueue, child: Job, parentQueue: MeshQueue, { id, task }: Job): Change[] {
  const keys = { id, queueKey: parentQueue.qualifiedName, taskId: task.id };
  const parent = { ...parentOf(child), ...keys, childQueueKey: queue.qualifiedName };
  const [ref, owner] = [queue.taskRef(child.task.id), parentQueue.taskRef(task.id)];
  return [
    ...OUTCOMES.map((one) =>
      write(variableRef(owner, memberKey(`${one}/`, queue.jobKey(child.id)))),
    ),
    edit(ref, { parentage: parentageOf(queue, child.id, parent) }),
    ...writeChanges(ref, { parent }),
  ];
}

/**
 * Gives a deduplication ID to a job that was stored without it, unless another job has it.
 * @param taskId undefined if the job no longer exists. An ID with a TTL outlasts its job.
 */
export function claimFor(
  queue: MeshQueue,
  claim: Claim,
  jobId: string,
  taskId: string | undefined,
  ttlMs: number | undefined,
): Change[] {
  const isFree = [not(isSet(claim.variable))];
  if (taskId !== undefined) return [when(isFree, claim.link(queue.taskRef(taskId), ttlMs))];
  if (ttlMs === undefined) return [];
  // A link needs a task, but only for this transaction.
  const { submit, ref } = draftOf(queue, { id: jobId, name: "", opts: {}, timestamp: 0 }, "{}");
  return [
    when(
      [...isFree, not(exists(queue.jobRef(jobId)))],
      submit(parked({})),
      claim.link(ref, ttlMs),
      deleteTask(inState(ref, TaskState.PARKED)),
    ),
  ];
}
