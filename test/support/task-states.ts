// A minimal in-memory model of the commands. It gives the state of every task after a log has been applied.
import type { Command, Finish, OperateCommand } from "../../src/gen/mesh/v1/command.js";
import { AttemptOutcome, type TaskDefinition, TaskStatus } from "../../src/gen/mesh/v1/task.js";
import {
  pendingFromDefinition,
  type StoredPendingTask,
} from "../../src/queue/task/pending-task.js";
import type { ApplyOutcome } from "../../src/queue/redis/apply/apply-outcome.js";
import { type CommittedEntry, taskSequence } from "../../src/queue/state/committed-entry.js";
import { deadlineAtMs } from "../../src/queue/state/definition-rules.js";

export interface StoredTask {
  readonly definition: TaskDefinition;
  readonly sequence: number;
  status: TaskStatus;
  attempts: number;
  losses: number;
  lapses: number;
  runAtMs: number;
  fence: number;
  /** 0 for none. */
  deadlineAtMs: number;
}

export type State = Map<string, StoredTask>;

export class TaskStates {
  tasks: State = new Map();
  /** Expiry time of each known operation. */
  operations = new Map<string, number>();
  index = 0;

  /** Applies an entry and returns its outcome. */
  apply({ index, batch }: CommittedEntry): ApplyOutcome {
    const outcome = {
      index,
      duplicates: [] as { id: string; existingId: string }[],
      stale: [] as string[],
      cancelled: [],
      retried: [] as ApplyOutcome["retried"][number][],
      promoted: [] as StoredPendingTask[],
      contradictions: [] as { id: string; reason: string }[],
      settling: [],
    };
    this.index = index;
    const unfinished = new Set<StoredTask>();
    const atMs = batch?.atMs ?? 0;
    for (const { kind } of batch?.commands ?? []) {
      for (const task of this.tasks.values()) if (!FINISHED.has(task.status)) unfinished.add(task);
      if (kind?.$case !== "operate") this.#applyCommand(index, atMs, kind, outcome);
      else if (this.#takesEffect(kind.value, atMs)) {
        this.#applyCommand(index, atMs, kind.value.command?.kind, outcome);
      }
    }
    const promoted = outcome.promoted.filter(({ id }) => {
      return this.tasks.get(id)?.status === TaskStatus.PENDING;
    });
    const releasedKeys = [...unfinished].flatMap(
      ({ status, definition: { queue, concurrencyKey: key } }) =>
        key !== undefined && FINISHED.has(status) ? [{ queue, key }] : [],
    );
    return { ...outcome, promoted, releasedKeys } as unknown as ApplyOutcome;
  }

  /** Whether an operation takes effect, which it does only once and before it expires. */
  #takesEffect({ operation }: OperateCommand, atMs: number): boolean {
    if (operation === undefined) return false;
    const { id, expiresAtMs } = operation;
    const untilMs = this.operations.get(id) ?? 0;
    if (untilMs > atMs || expiresAtMs > atMs) {
      this.operations.set(id, Math.max(untilMs, expiresAtMs));
    }
    return untilMs <= atMs && expiresAtMs > atMs;
  }

  pending(id: string): StoredPendingTask | undefined {
    const task = this.tasks.get(id);
    if (task === undefined) return undefined;
    const { definition, sequence, attempts, losses, lapses, runAtMs, deadlineAtMs } = task;
    const pending = pendingFromDefinition(definition, sequence);
    return { ...pending, attempts, losses, lapses, runAtMs, deadlineAtMs };
  }

  /** All pending tasks, oldest first. */
  allPending(): StoredPendingTask[] {
    return [...this.tasks].flatMap(([id, { status }]) =>
      status === TaskStatus.PENDING ? (this.pending(id) ?? []) : [],
    );
  }

  /** The unfinished tasks of a concurrency key, oldest first. */
  unfinishedOf(queue: string, key: string): string[] {
    return [...this.tasks]
      .filter(
        ([, { definition }]) => definition.queue === queue && definition.concurrencyKey === key,
      )
      .flatMap(([id, { status }]) => (FINISHED.has(status) ? [] : id));
  }

  /** Returns the unfinished task that holds the unique key. */
  uniqueKeyOwner(key: string): string | undefined {
    if (key === "") return undefined;
    const entry = [...this.tasks].find(([, { definition, status }]) => {
      return definition.uniqueKey === key && !FINISHED.has(status);
    });
    return entry?.[0];
  }

  #applyCommand(
    index: number,
    atMs: number,
    kind: Command["kind"],
    outcome: {
      duplicates: { id: string; existingId: string }[];
      retried: ApplyOutcome["retried"][number][];
      promoted: StoredPendingTask[];
      contradictions: { id: string; reason: string }[];
    },
  ): void {
    switch (kind?.$case) {
      case "submit":
        kind.value.tasks.forEach((definition, position) => {
          const { id, runAtMs } = definition;
          if (this.tasks.has(id)) return outcome.duplicates.push({ id, existingId: id });
          const uniqueKeyOwner = this.uniqueKeyOwner(definition.uniqueKey);
          if (uniqueKeyOwner !== undefined)
            return outcome.duplicates.push({ id, existingId: uniqueKeyOwner });
          const status = runAtMs <= atMs ? TaskStatus.PENDING : TaskStatus.SCHEDULED;
          const sequence = taskSequence(index, position);
          const deadline = deadlineAtMs(definition);
          const resetFields = {
            attempts: 0,
            losses: 0,
            lapses: 0,
            fence: 0,
            deadlineAtMs: deadline,
          };
          this.tasks.set(id, { definition, sequence, status, runAtMs, ...resetFields });
          const pending = this.pending(id);
          const isReported = definition.uniqueKey !== "" && status === TaskStatus.PENDING;
          return pending !== undefined && isReported && outcome.promoted.push(pending);
        });
        return;
      case "assign":
        for (const { taskId, attempt } of kind.value.assignments) {
          const task = this.tasks.get(taskId);
          if (task?.status !== TaskStatus.PENDING) {
            outcome.contradictions.push({ id: taskId, reason: `status ${task?.status ?? "none"}` });
            continue;
          }
          Object.assign(task, { status: TaskStatus.RUNNING, attempts: attempt, fence: index });
        }
        return;
      case "finish":
        for (const finish of kind.value.outcomes) this.#finish(finish);
        return;
      case "release":
        for (const { taskId, fence, reason, runAtMs } of kind.value.releases) {
          const task = this.#running(taskId, fence);
          if (task === undefined) continue;
          task.status = runAtMs > atMs ? TaskStatus.SCHEDULED : TaskStatus.PENDING;
          if (runAtMs > atMs) task.runAtMs = runAtMs;
          task.attempts -= 1;
          if (reason === AttemptOutcome.LOST) task.losses += 1;
          if (reason === AttemptOutcome.LAPSED) task.lapses += 1;
        }
        return;
      case "cancel":
        for (const id of kind.value.taskIds) {
          const task = this.tasks.get(id);
          if (task !== undefined && !FINISHED.has(task.status)) task.status = TaskStatus.CANCELLED;
        }
        return;
      case "retry":
        for (const id of kind.value.taskIds) {
          const task = this.tasks.get(id);
          if (task?.status !== TaskStatus.DEAD && task?.status !== TaskStatus.CANCELLED) continue;
          if (this.uniqueKeyOwner(task.definition.uniqueKey) !== undefined) continue;
          const resetFields = { attempts: 0, losses: 0, lapses: 0, deadlineAtMs: 0 };
          Object.assign(task, { status: TaskStatus.PENDING, ...resetFields });
          const pending = this.pending(id);
          if (pending !== undefined) outcome.retried.push({ id, result: "pending", task: pending });
        }
        return;
      case "promote":
        for (const [id, task] of this.#due(atMs).slice(0, kind.value.limit)) {
          task.status = TaskStatus.PENDING;
          const pending = this.pending(id);
          if (pending !== undefined) outcome.promoted.push(pending);
        }
        return;
      case "drop":
        for (const id of kind.value.taskIds) {
          if (this.tasks.get(id)?.status === TaskStatus.DEAD) this.tasks.delete(id);
        }
        return;
      case "overdue":
        for (const id of kind.value.taskIds) {
          const task = this.tasks.get(id);
          if (task === undefined || FINISHED.has(task.status)) continue;
          const { deadlineAtMs } = task;
          const pending = task.status === TaskStatus.PENDING ? this.pending(id) : undefined;
          if (deadlineAtMs > 0 && deadlineAtMs <= atMs) task.status = TaskStatus.DEAD;
          else if (pending !== undefined) outcome.promoted.push(pending);
        }
        return;
      case "settle":
      case "expire":
      case "putSchedule":
      case "deleteSchedule":
      case "fireSchedule":
      case "pauseSchedule":
      case "syncSchedules":
      case "resolveOccurrences":
      case "releaseHolds":
      case "drainNode":
      case "configureQueue":
      case "recordSteps":
      case "writeVariables":
      case "transact":
      case "keep":
      case "edit":
      case "recordWorkers":
      case "declareTypes":
      case "activateVersion":
      case "transfer":
      case "operate":
      case undefined:
    }
  }

  #finish({ taskId, fence, outcome }: Finish): void {
    const task = this.#running(taskId, fence);
    if (task === undefined || outcome === undefined) return;
    if (outcome.$case === "completed") task.status = TaskStatus.COMPLETED;
    if (outcome.$case === "dead") task.status = TaskStatus.DEAD;
    if (outcome.$case === "retry") {
      Object.assign(task, { status: TaskStatus.SCHEDULED, runAtMs: outcome.value.runAtMs });
    }
  }

  #running(id: string, fence: number): StoredTask | undefined {
    const task = this.tasks.get(id);
    return task?.status === TaskStatus.RUNNING && task.fence === fence ? task : undefined;
  }

  #due(atMs: number): (readonly [string, StoredTask])[] {
    return [...this.tasks]
      .filter(([, task]) => task.status === TaskStatus.SCHEDULED && task.runAtMs <= atMs)
      .sort(([, a], [, b]) => a.runAtMs - b.runAtMs);
  }
}

export const FINISHED: ReadonlySet<TaskStatus> = new Set([
  TaskStatus.COMPLETED,
  TaskStatus.DEAD,
  TaskStatus.CANCELLED,
]);
