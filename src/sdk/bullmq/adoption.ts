// Turns unlisted tasks into jobs. Release 0.2 stored every job that way, and other clients, such as the outbox and
// the importer, still do. A job is adopted when it is read or started, and all are adopted before a list or a count.
import { MAX_PRIORITY } from "../../contract/input/define-task.js";
import { TRANSACTION_LIMITS } from "../../contract/input/transaction-limits.js";
import { TaskState, TaskStatus } from "../../gen/mesh/v1/task.js";
import { TaskFilter, TaskOrder } from "../../gen/mesh/v1/task_selection.js";
import { ListTasksRequest } from "../../gen/mesh/v1/task_service.js";
import type { Change } from "../../gen/mesh/v1/transaction.js";
import {
  atEnd,
  deleteTask,
  edit,
  exists,
  hasRevision,
  inState,
  isSet,
  memberOf,
  not,
  parked,
  RELEASED,
  variableRef,
  when,
  write,
} from "./changes.js";
import { Claim } from "./deduplication.js";
import { countChildren, OUTCOMES, parentageOf, parentRef } from "./dependencies.js";
import { checkedDelay, type Job, parentOf, priorityOf, writeChanges } from "./job-format.js";
import type { MeshQueue } from "./mesh-queue.js";
import { draftOf } from "./producer.js";
import { hasCode } from "./session.js";

const STATUSES = [
  TaskStatus.PENDING,
  TaskStatus.SCHEDULED,
  TaskStatus.COMPLETED,
  TaskStatus.DEAD,
  TaskStatus.CANCELLED,
];
const EMPTY_FILTER = TaskFilter.decode(new Uint8Array());
const EMPTY_LIST_REQUEST = ListTasksRequest.decode(new Uint8Array());

// How release 0.2 stored flows and deduplication IDs.
/** A waiting parent was scheduled further ahead than this. */
const PARENT_DELAY_MS = 3_285 * 86_400_000;
/** A variable of the parent, for each child: {queue, id}. */
const UNPROCESSED_PREFIX = "unprocessed/";
/** A variable of the queue, for each waiting parent. */
const WAITING_PREFIX = "waiting/";
/** A variable of the queue, for each deduplication ID: {id, taskId}. */
const CLAIM_PREFIX = "deduplication/";

/** Whether the job's parent still tracks it in a variable. */
export function hasOldParent(job: Job): boolean {
  return parentOf(job)?.taskId !== undefined;
}

export class Adoption {
  readonly #queue: MeshQueue;
  /** By status: the unlisted tasks that the last pass left, because they have another type. */
  readonly #otherTasks = new Map<TaskStatus, number>();
  /** By task ID, so that the children of one parent share its adoption. */
  readonly #inFlight = new Map<string, Promise<void>>();
  #pass: Promise<void> | undefined;
  #claims: Promise<void> | undefined;
  #hasConvertedClaims = false;

  constructor(queue: MeshQueue) {
    this.#queue = queue;
  }

  /** Runs a read of the queue's lists, and repeats it if jobs had to be adopted. */
  async withAllJobs<T>(read: () => Promise<T>): Promise<T> {
    const [result, statuses] = await Promise.all([read(), this.#statusesToAdopt()]);
    if (statuses.length === 0) return result;
    await (this.#pass ??= this.#adoptAll(statuses).finally(() => (this.#pass = undefined)));
    return read();
  }

  /** Resolves once the deduplication IDs of release 0.2 are converted. Undefined if they already are. */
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

  /**
   * Sends a transaction that increments a counter. Release 0.2 encrypted its counters like any other variable, so
   * they may have to be converted first.
   * @param queues those whose counter it increments
   */
  async withCounter<T>(
    key: string,
    send: () => Promise<T>,
    queues: readonly MeshQueue[] = [this.#queue],
  ): Promise<T> {
    try {
      return await send();
    } catch (error) {
      if (!hasCode(error, "invalid_field") || error.field !== "increment.key") throw error;
    }
    for (const queue of new Set(queues)) {
      const counter = queue.variable(key);
      const stored = await queue.read<number>(counter);
      const change = write(counter, stored && { $case: "counter", value: stored.value }, {
        keepsTtl: true,
      });
      await queue.transact([change], { conditions: [hasRevision(counter, stored?.revision)] });
    }
    return send();
  }

  /** Lists a job. If it belongs to a flow, attaches it to its parent and its children to it. */
  async adopt(job: Job): Promise<void> {
    await this.#adoptBranch(job);
    const parent = parentOf(job);
    if (parent?.taskId === undefined) return;
    const parentQueue = this.#queue.qualifiedSibling(parent.queueKey);
    const found = await parentQueue.findTask(parentRef(this.#queue, parent));
    if (found?.task?.id === parent.taskId)
      await parentQueue.adoption.#adoptBranch(parentQueue.jobOf(found));
  }

  #adoptBranch(job: Job): Promise<void> {
    const { id } = job.task;
    const adoption =
      this.#inFlight.get(id) ??
      this.#adoptWithChildren(job).finally(() => this.#inFlight.delete(id));
    this.#inFlight.set(id, adoption);
    return adoption;
  }

  async #adoptWithChildren(job: Job): Promise<void> {
    const queue = this.#queue;
    const { task, state, envelope, changes } = job;
    const ref = queue.taskRef(task.id);
    const { completedMs, deadMs } = task.retention ?? {};
    if (
      (state === TaskState.COMPLETED
        ? completedMs
        : state === TaskState.DEAD
          ? deadMs
          : undefined) === 0
    ) {
      // It was removed when it finished.
      await queue.transact([deleteTask(inState(ref, state))]);
    }
    const priority = task.priority === MAX_PRIORITY ? undefined : MAX_PRIORITY;
    const listing = edit(ref, {
      externalId: job.id,
      rank: queue.session.rankOf(priorityOf(job)),
      priority,
    });
    const mayHaveChildren =
      envelope.hasChildren === true || task.fence > 0 || envelope.hasChanges === true;
    if (!mayHaveChildren) return void (await queue.transact([listing]));

    const { attachments, isComplete } = await this.#attachChildren(job);
    const isWaiting =
      state === TaskState.DELAYED &&
      (task.runAtMs ?? 0) - (task.createdAtMs ?? 0) > PARENT_DELAY_MS;
    const delayMs = task.fence > 0 ? 0 : checkedDelay(envelope.opts.delay ?? 0);
    const stopsWaiting = changes.failure !== undefined || "continues" in changes;
    const placement = stopsWaiting
      ? atEnd(true)
      : parked({ held: true, forChildren: true, delayMs, front: true });
    await queue.transact([
      listing,
      ...(isWaiting ? [edit(inState(ref, TaskState.DELAYED), { placement })] : []),
      ...attachments,
      ...(isComplete
        ? [edit(inState(ref, TaskState.WAITING_FOR_CHILDREN), { placement: RELEASED })]
        : []),
      write(queue.variable(WAITING_PREFIX + task.id)),
    ]);
  }

  /** `isComplete` is false while a producer of release 0.2 may still be adding the children. */
  async #attachChildren(job: Job): Promise<{ attachments: Change[]; isComplete: boolean }> {
    const queue = this.#queue;
    const ref = queue.taskRef(job.task.id);
    const [variables, counts] = await Promise.all([
      queue.list(variableRef(ref, UNPROCESSED_PREFIX)),
      Promise.all(OUTCOMES.map((outcome) => countChildren(queue, ref, outcome))),
    ]);
    const attachments = await Promise.all(
      variables.map(async ({ key, value }) => {
        const { queue: childQueueKey, id } = JSON.parse(value) as { queue: string; id: string };
        const childQueue = queue.qualifiedSibling(childQueueKey);
        const found = await childQueue.findTask(childQueue.jobRef(id));
        if (found === undefined) return undefined;
        const child = childQueue.jobOf(found);
        if (found.externalId === undefined) await childQueue.adoption.#adoptBranch(child);
        const { taskId: _, ...keys } = parentOf(child) ?? {};
        const parent = { ...keys, id: job.id, queueKey: queue.qualifiedName, childQueueKey };
        const childRef = childQueue.taskRef(child.task.id);
        const attach = edit(childRef, { parentage: parentageOf(childQueue, id, parent) });
        const variable = variableRef(ref, key);
        return when(
          [isSet(variable)],
          attach,
          ...writeChanges(childRef, { parent }),
          write(variable),
        );
      }),
    );
    const hasChildren =
      job.task.fence > 0 || variables.length > 0 || counts.some((count) => count > 0);
    return {
      attachments: attachments.filter((one) => one !== undefined),
      isComplete: hasChildren && !attachments.includes(undefined),
    };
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

  /** The newest come first, so that the pending tasks keep their order meanwhile: unlisted ones start earlier. */
  async #adoptAll(statuses: readonly TaskStatus[]): Promise<void> {
    const queue = this.#queue;
    for (const status of statuses) {
      const filter = {
        ...EMPTY_FILTER,
        queues: [queue.meshName],
        types: [queue.taskType],
        statuses: [status],
      };
      const request = {
        ...EMPTY_LIST_REQUEST,
        filter,
        limit: TRANSACTION_LIMITS.queries,
        order: TaskOrder.NEWEST,
        linearizable: true,
      };
      let [cursor, remaining] = ["", 0];
      do {
        const page = await queue.session.call("listTasks", { ...request, cursor });
        await Promise.all(
          page.tasks.map(async ({ id }) => {
            const found = await queue.findTask(queue.taskRef(id));
            if (found !== undefined && found.externalId === undefined)
              await this.adopt(queue.jobOf(found));
          }),
        );
        [cursor, remaining] = [page.nextCursor, await this.#countUnlisted(status)];
      } while (cursor !== "" && remaining > 0);
      this.#otherTasks.set(status, remaining);
    }
  }

  async #convertClaims(): Promise<void> {
    const queue = this.#queue;
    const converted = (await queue.list(queue.variable(CLAIM_PREFIX))).map(
      async ({ key, value, ttlMs, revision }) => {
        const { id, taskId } = JSON.parse(value) as { id: string; taskId: string };
        const owner = await queue.findJob(queue.taskRef(taskId));
        const old = queue.variable(key);
        const changes = claimFor(
          queue,
          memberOf(CLAIM_PREFIX, key),
          id,
          owner?.task.id,
          ttlMs,
          true,
        );
        await queue.transact([...changes, write(old)], {
          conditions: [hasRevision(old, revision)],
        });
      },
    );
    await Promise.all(converted);
  }
}

/**
 * Gives a deduplication ID to a job that was stored without it, unless another job has it.
 * @param taskId undefined if the job no longer exists. An ID with a TTL outlasts its job.
 * @param isKey `id` is already in the form of `keyOf`
 */
export function claimFor(
  queue: MeshQueue,
  id: string,
  jobId: string,
  taskId: string | undefined,
  ttlMs: number | undefined,
  isKey = false,
): Change[] {
  const claim = new Claim(queue, id, isKey);
  const isFree = [not(isSet(claim.variable))];
  if (taskId !== undefined) return [when(isFree, claim.link(queue.taskRef(taskId), ttlMs))];
  if (ttlMs === undefined) return [];
  // A link needs a task, but only for this transaction.
  const { submit, ref } = draftOf(queue, { id: jobId, name: "", opts: {}, timestamp: 0 }, "{}");
  return [
    when(
      [...isFree, not(exists(queue.jobRef(jobId)))],
      submit(parked({ held: true })),
      claim.link(ref, ttlMs),
      deleteTask(inState(ref, TaskState.PARKED)),
    ),
  ];
}
