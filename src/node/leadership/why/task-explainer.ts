// Explains a task's current state, from Redis, the log and the leader's state.
import { AttemptOutcome, type Task, TaskStatus } from "../../../gen/mesh/v1/task.js";
import type {
  AcceptedWhy,
  WhyTaskRequest,
  WhyTaskResponse,
  AttemptWhy,
  Reason,
} from "../../../gen/mesh/v1/task_why.js";
import { isSampled, parseTraceparent } from "../../../platform/tracing/trace-context.js";
import type { QueueLeader } from "../../../queue/leader/leader.js";
import { workerWaitReasons } from "../../../queue/leader/worker-diagnostics.js";
import type { AppliedIndexWatch } from "../../../queue/redis/apply/applied-index-watch.js";
import { isRedisFailure } from "../../../queue/redis/errors.js";
import type { EventReader } from "../../../queue/redis/event-reader.js";
import type { QueueReader } from "../../../queue/redis/queue-reader.js";
import type { TaskReader } from "../../../queue/redis/reader.js";
import { definitionOf } from "../../../queue/redis/records/run-state.js";
import { submissionIndex } from "../../../queue/state/committed-entry.js";
import type { QueueMachine } from "../../../queue/state/queue-machine.js";
import { isTerminal } from "../../../queue/task/attempt-ending.js";
import type { WaitContext } from "../../../queue/why/wait-reasons.js";
import { reason } from "../../../queue/why/reason.js";
import type { RaftNode } from "../../../raft/index.js";
import { deathReason, type DeathReason } from "../../../contract/resources/task.js";
import type { NodeTaskReads } from "../../reads/task-reads.js";
import { explainAttempts } from "./attempts.js";

/** How long to wait for Redis to catch up before reporting it as behind. */
const CATCH_UP_TIMEOUT_MS = 500;

export interface TaskExplainerParts {
  readonly nodeId: string;
  readonly leadership: {
    /** @throws QueueError "not_leader" */
    requireLeader(): Pick<QueueLeader, "placements" | "attempts" | "waitReasons" | "workers">;
  };
  readonly raft: Pick<RaftNode, "status">;
  readonly machine: Pick<QueueMachine, "table" | "drains" | "appliedIndex">;
  readonly reads: Pick<NodeTaskReads, "get">;
  readonly reader: Pick<TaskReader, "getStates" | "keyHeads">;
  readonly queues: Pick<QueueReader, "tasksAhead">;
  readonly events: Pick<EventReader, "statusAt">;
  readonly appliedWatch: AppliedIndexWatch;
  /** The term of a log entry. Undefined if it has been compacted. */
  readonly termAt: (index: number) => number | undefined;
}

/** The entry that finished a task, or 0 if it is unknown. */
interface FinishingEntry {
  readonly index: number;
  readonly term: number;
}

const UNKNOWN_ENTRY: FinishingEntry = { index: 0, term: 0 };

export class TaskExplainer {
  readonly #parts: TaskExplainerParts;
  constructor(parts: TaskExplainerParts) {
    this.#parts = parts;
  }

  /**
   * Explains the task's state. The cost does not depend on the size of the backlog.
   *
   * @throws QueueError "not_leader", "not_found", or "redis_unavailable" if only Redis knows the task
   */
  async explain({ id }: WhyTaskRequest, signal: AbortSignal): Promise<WhyTaskResponse> {
    const { nodeId, leadership, raft, machine, appliedWatch, termAt } = this.#parts;
    const leader = leadership.requireLeader();
    await appliedWatch.waitFor(machine.appliedIndex, CATCH_UP_TIMEOUT_MS);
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
      redisIndex: appliedWatch.appliedIndex,
      ...queuePosition,
    };
    const { status, queue, type, externalId } = task;
    const sources = {
      workers: leader.workers,
      attempts: leader.attempts,
      nowMs: performance.now(),
    };
    const ownerProblems =
      status === TaskStatus.RUNNING ? workerWaitReasons(task.workerId, task.type, sources) : [];
    return {
      ...{ id, status, queue, attempts },
      ...(externalId !== undefined && { type, externalId }),
      reasons: isWaiting
        ? leader.waitReasons.of(task, context)
        : [...stateReasons(task, attempts, finishingEntry), ...ownerProblems],
      leaderId: nodeId,
      term,
      commitIndex: commit,
      redisAppliedIndex: context.redisIndex,
      accepted: await this.#unlessUnavailable(() => this.#acceptance(id)),
    };
  }

  async #acceptance(id: string): Promise<AcceptedWhy | undefined> {
    const state = (await this.#parts.reader.getStates([id])).get(id);
    if (state === undefined) return undefined;
    const index = submissionIndex(state.sequence);
    const { traceparent } = definitionOf(state);
    const traceId = isSampled(traceparent) ? (parseTraceparent(traceparent)?.traceId ?? "") : "";
    return { index, term: this.#parts.termAt(index) ?? 0, traceId };
  }

  /** The task from Redis, updated with a newer assignment from the assignment table. */
  async #readTask(id: string, signal: AbortSignal): Promise<Task> {
    const request = { id, waitMs: 0, linearizable: false, minIndex: 0 };
    const task = await this.#parts.reads.get(request, signal);
    const running = this.#parts.machine.table.get(id);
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
  }: Task): Promise<Pick<WaitContext, "ahead" | "keyHeadId">> {
    const { queues, reader } = this.#parts;
    if (key === undefined) {
      return { ahead: await this.#unlessUnavailable(() => queues.tasksAhead(id, queue, priority)) };
    }
    // Keys are served round-robin, so the position in the queue does not predict the wait.
    const heads = await this.#unlessUnavailable(() => reader.keyHeads([{ queue, key }]));
    return { ahead: undefined, keyHeadId: heads?.[0]?.task.id };
  }

  /** The entry that finished the task, from its last attempt or from the events while they are retained. */
  async #finishingEntry({ id, status, history, finishedAtMs }: Task): Promise<FinishingEntry> {
    const last = history.at(-1);
    const attemptEndIndex = last?.finishedAtMs === finishedAtMs ? (last?.endedIndex ?? 0) : 0;
    const index =
      attemptEndIndex > 0
        ? attemptEndIndex
        : ((await this.#unlessUnavailable(() => this.#finishIndex(id, status))) ?? 0);
    return { index, term: index === 0 ? 0 : (this.#parts.termAt(index) ?? 0) };
  }

  async #finishIndex(id: string, status: TaskStatus): Promise<number> {
    const { reader, events } = this.#parts;
    // A later entry may also have changed the task, to settle its dependents. Only the event shows that it
    // finished there.
    const changedIndex = (await reader.getStates([id])).get(id)?.changedIndex ?? 0;
    return (await events.statusAt(changedIndex, id)) === status ? changedIndex : 0;
  }

  async #unlessUnavailable<T>(read: () => Promise<T>): Promise<T | undefined> {
    try {
      return await read();
    } catch (error) {
      if (isRedisFailure(error)) return undefined;
      throw error;
    }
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

const DEATH_MESSAGES: Readonly<Record<DeathReason, string>> = {
  deadline_exceeded: "its deadline passed before it completed",
  node_lost: "too many workers were lost while running it",
  attempts_exhausted: "its last attempt failed",
  timed_out: "its last attempt ran for longer than timeoutMs",
  not_retryable: "its handler reported a non-retryable error",
};

/** @param finishingEntry the log entry that finished it, if known */
export function stateReasons(
  task: Task,
  attempts: readonly AttemptWhy[],
  finishingEntry: { readonly index: number; readonly term: number },
): Reason[] {
  const { status, workerId, finishedAtMs: atMs, error } = task;
  switch (status) {
    case TaskStatus.RUNNING: {
      const { fence: index = 0, term = 0 } = attempts.at(-1) ?? {};
      const message = `attempt ${task.attempts} is running on ${workerId}`;
      return [reason("running", message, { atMs: task.startedAtMs, index, term })];
    }
    case TaskStatus.COMPLETED:
      return [
        reason("completed", `attempt ${task.attempts} completed on ${workerId}`, {
          atMs,
          ...finishingEntry,
        }),
      ];
    case TaskStatus.DEAD: {
      const code = deathReason(task);
      return [
        reason(code, `${DEATH_MESSAGES[code]}: ${error?.message ?? ""}`, {
          atMs,
          ...finishingEntry,
        }),
      ];
    }
    case TaskStatus.CANCELLED:
      return error?.name === "DependencyFailed"
        ? [reason("dependency_failed", error.message, { atMs, ...finishingEntry })]
        : [reason("cancelled", cancellationMessage(task), { atMs, ...finishingEntry })];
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
