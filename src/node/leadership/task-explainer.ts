// Explains a task's current state, from Redis, the log and the leader's state.
import { AttemptOutcome, type Task, TaskStatus } from "../../gen/mesh/v1/task.js";
import type {
  AcceptedWhy,
  WhyTaskRequest,
  WhyTaskResponse,
  AttemptWhy,
  Reason,
} from "../../gen/mesh/v1/task_why.js";
import { isSampled, parseTraceparent } from "../../platform/tracing/trace-context.js";
import { isTypeOnHold } from "../../queue/balancing/policy.js";
import type { QueueLeader } from "../../queue/leader/leader.js";
import { definitionOf } from "../../queue/redis/records/run-state.js";
import { submissionIndex } from "../../queue/state/committed-entry.js";
import { isRestarting } from "../../queue/why/node-reasons.js";
import type { WaitContext } from "../../queue/why/wait-reasons.js";
import { reason, timeText } from "../../queue/why/reason.js";
import { isTerminal } from "../../contract/resources/task.js";
import type { TaskReads } from "../api/handlers.js";
import type { NodeContext } from "../context/node-context.js";
import { readCurrent } from "../reads/catch-up.js";
import { unlessUnavailable } from "../../queue/redis/api-errors.js";
import { explainAttempts } from "../../queue/why/attempts.js";
import { deferToParent, explainDeath, rollbackReasons } from "../../queue/why/failures.js";
import {
  type RolledBackParent,
  rolledBackParents,
} from "../../queue/redis/steps/rolled-back-parents.js";
import type { StoredJournal } from "../../queue/redis/steps/journal-reader.js";

/** How long to wait for Redis to catch up before reporting it as behind. */
const CATCH_UP_TIMEOUT_MS = 500;

/** The entry that finished a task, or 0 if it is unknown. */
interface FinishingEntry {
  readonly index: number;
  readonly term: number;
}

const UNKNOWN_ENTRY: FinishingEntry = { index: 0, term: 0 };

export class TaskExplainer {
  readonly #node: NodeContext;
  readonly #reads: TaskReads;

  constructor(node: NodeContext, reads: TaskReads) {
    this.#node = node;
    this.#reads = reads;
  }

  /**
   * Explains the task's state. The cost does not depend on the size of the backlog.
   *
   * @throws QueueError "not_leader", "not_found", or "redis_unavailable" if only Redis knows the task
   */
  async explain({ id }: WhyTaskRequest, signal: AbortSignal): Promise<WhyTaskResponse> {
    const { id: nodeId, leadership, raft, machine, redis, termAt } = this.#node;
    const leader = leadership.requireLeader();
    await redis.appliedWatch.waitFor(machine.appliedIndex, CATCH_UP_TIMEOUT_MS);
    const found = await this.#readTask(id, signal);
    const finishingEntry = isTerminal(found.status)
      ? await this.#finishingEntry(found)
      : UNKNOWN_ENTRY;
    const task = withFinishIndex(found, finishingEntry.index);
    const attempts = explainAttempts(task, {
      placementOf: (fence) => leader.placements.get(fence),
      drainOf: (node) => machine.drains.get(node),
      termAt,
    });
    const queuePosition =
      task.status === TaskStatus.PENDING ? await this.#queuePosition(task) : { ahead: undefined };
    const { commit, term } = raft.status();
    const isWaiting = task.status === TaskStatus.PENDING || task.status === TaskStatus.SCHEDULED;
    const context = {
      appliedIndex: machine.appliedIndex,
      redisIndex: redis.appliedWatch.appliedIndex,
      ...queuePosition,
    };
    const { status, queue, type, externalId } = task;
    const ownerProblems =
      status === TaskStatus.RUNNING
        ? [...this.#batchReasons(id, leader), ...workerWaitReasons(task.workerId, type, leader)]
        : [];
    const hasFailed = status === TaskStatus.DEAD || status === TaskStatus.CANCELLED;
    const stored = hasFailed ? await unlessUnavailable(redis.reader.getJournal(id)) : undefined;
    const reasons = isWaiting
      ? leader.waitReasons.of(task, context)
      : [...stateReasons(task, attempts, finishingEntry, stored), ...ownerProblems];
    const ownReasons = [...reasons, ...rollbackReasons(task, stored)];
    const parent = await unlessUnavailable(this.#rolledBackParent(task));
    return {
      ...{ id, status, queue, attempts },
      ...(externalId !== undefined && { type, externalId }),
      reasons: parent === undefined ? ownReasons : deferToParent(ownReasons, parent),
      leaderId: nodeId,
      term,
      commitIndex: commit,
      redisAppliedIndex: context.redisIndex,
      accepted: await unlessUnavailable(this.#acceptance(id)),
    };
  }

  #batchReasons(id: string, { workers }: QueueLeader): Reason[] {
    const batch = this.#node.machine.table.get(id)?.assignment.batch;
    const open = batch && workers.batches.filling(batch.id, this.#node.now());
    if (open?.closesAtMs === undefined) return [];
    const {
      count,
      batch: { size: limit },
      closesAtMs: atMs,
    } = open;
    const message = `its batch has ${count} of ${limit} tasks, and starts when it is full or at ${timeText(atMs)}`;
    return [reason("batch_filling", message, { count, limit, atMs })];
  }

  async #rolledBackParent({ id, status, rollback }: Task): Promise<RolledBackParent | undefined> {
    if (!isTerminal(status) || rollback?.state === "failed") return undefined;
    const { reader } = this.#node.redis;
    return (await rolledBackParents(reader, await reader.getStates([id]))).get(id);
  }

  async #acceptance(id: string): Promise<AcceptedWhy | undefined> {
    const state = (await this.#node.redis.reader.getStates([id])).get(id);
    if (state === undefined) return undefined;
    const index = submissionIndex(state.sequence);
    const { traceparent } = definitionOf(state);
    const traceId = isSampled(traceparent) ? (parseTraceparent(traceparent)?.traceId ?? "") : "";
    return { index, term: this.#node.termAt(index) ?? 0, traceId };
  }

  /** The task from Redis, updated with a newer assignment from the assignment table. */
  async #readTask(id: string, signal: AbortSignal): Promise<Task> {
    const request = { id, waitMs: 0, linearizable: false, minIndex: 0 };
    const task = await this.#reads.get(request, signal);
    const running = this.#node.machine.table.get(id);
    if (running === undefined || task.fence >= running.fence) return task;
    const { nodeId: workerId, fence, assignedAtMs: startedAtMs, assignment } = running;
    const attempts = assignment.attempt;
    return { ...task, status: TaskStatus.RUNNING, workerId, fence, startedAtMs, attempts };
  }

  async #queuePosition({
    id,
    queue,
    priority,
    concurrencyKey: key,
  }: Task): Promise<Pick<WaitContext, "ahead" | "keyHeadId" | "keyRelease" | "isKeyHeadUnknown">> {
    const { queues, reader } = this.#node.redis;
    const tryRead = <T>(read: () => Promise<T>): Promise<T | undefined> =>
      unlessUnavailable(readCurrent(this.#node, read));
    if (key === undefined) {
      return { ahead: await tryRead(() => queues.tasksAhead(id, queue, priority)) };
    }
    // Keys are served round-robin, so the position in the queue does not predict the wait.
    const heads = await tryRead(() => reader.keyHeads([{ queue, key }]));
    const { task, releasedBy: keyRelease } = heads?.[0] ?? {};
    return { ahead: undefined, keyHeadId: task?.id, keyRelease, isKeyHeadUnknown: !heads };
  }

  /** The entry that finished the task, from its last attempt or from the events while they are retained. */
  async #finishingEntry({ id, status, history, finishedAtMs }: Task): Promise<FinishingEntry> {
    const last = history.at(-1);
    const attemptEndIndex = last?.finishedAtMs === finishedAtMs ? (last?.endedIndex ?? 0) : 0;
    const index =
      attemptEndIndex > 0
        ? attemptEndIndex
        : ((await unlessUnavailable(this.#finishIndex(id, status))) ?? 0);
    return { index, term: index === 0 ? 0 : (this.#node.termAt(index) ?? 0) };
  }

  async #finishIndex(id: string, status: TaskStatus): Promise<number> {
    const { reader, eventReader } = this.#node.redis;
    // A later entry may also have changed the task, to settle its dependents. Only the event shows that it
    // finished there.
    const changedIndex = (await reader.getStates([id])).get(id)?.changedIndex ?? 0;
    return (await eventReader.statusAt(changedIndex, id)) === status ? changedIndex : 0;
  }
}

/** A completed attempt is not stored separately, because it ended with the task. */
function withFinishIndex(task: Task, index: number): Task {
  const history = task.history.map((record) =>
    record.outcome === AttemptOutcome.COMPLETED ? { ...record, endedIndex: index } : record,
  );
  return { ...task, history };
}

// Explains the state of a running or finished task.

/** @param finishingEntry the log entry that finished it, if known */
export function stateReasons(
  task: Task,
  attempts: readonly AttemptWhy[],
  finishingEntry: FinishingEntry,
  stored?: StoredJournal,
): Reason[] {
  const { status, workerId, finishedAtMs: atMs, error } = task;
  const finish = { atMs, ...finishingEntry };
  switch (status) {
    case TaskStatus.RUNNING: {
      const { fence: index = 0, term = 0 } = attempts.at(-1) ?? {};
      const message = `attempt ${task.attempts} is running on ${workerId}`;
      return [reason("running", message, { atMs: task.startedAtMs, index, term })];
    }
    case TaskStatus.COMPLETED:
      return [reason("completed", `attempt ${task.attempts} completed on ${workerId}`, finish)];
    case TaskStatus.DEAD:
      return explainDeath(task, finish, stored);
    case TaskStatus.CANCELLED:
      if (error?.name === "ParentFailed")
        return [
          reason("parent_failed", `${error.message}; a retry of the parent continues it`, finish),
        ];
      return error?.name === "DependencyFailed"
        ? [reason("dependency_failed", error.message, finish)]
        : [reason("cancelled", cancellationMessage(task), finish)];
    case TaskStatus.UNSPECIFIED:
    case TaskStatus.SCHEDULED:
    case TaskStatus.PENDING:
    case TaskStatus.FAILED:
    case TaskStatus.UNRECOGNIZED:
      return [];
  }
}

/** A framework's worker cancels a job that it has retried as a new one or discarded, and records why. */
function cancellationMessage({ externalId, history }: Task): string {
  const error = externalId === undefined ? "" : (history.at(-1)?.error ?? "");
  return error === ""
    ? "a client cancelled it"
    : `it was cancelled after its last attempt: ${error}`;
}

/** Explains why a running task may not be making progress: its worker is unresponsive or stuck. */
function workerWaitReasons(id: string, type: string, { attempts, workers }: QueueLeader): Reason[] {
  const remainingMs = attempts.releaseInMs(id, performance.now());
  if (remainingMs !== undefined) {
    const message =
      `${id} is not responding but may still be running the task; unless it recovers, ` +
      `the task is released within ${Math.max(1, Math.ceil(remainingMs / 1_000))} s`;
    return [reason("worker_silent", message)];
  }
  const hello = workers.get(id)?.hello;
  if (hello === undefined || !isTypeOnHold(hello, type) || isRestarting(hello)) return [];
  return [reason("worker_stuck", `${id} is stuck: ${hello.handlerTrouble}`)];
}
