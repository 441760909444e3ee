// A compact model of how commands change task states. Redis must agree with it.
import type { CommandKind } from "../../../support/queue/redis/applied-log.js";
import type { ExpireCommand } from "../../../../src/gen/mesh/v1/command.js";
import {
  AttemptOutcome,
  OnDependencyFailure,
  type TaskDefinition,
  TaskStatus,
} from "../../../../src/gen/mesh/v1/task.js";
import { deadlineAtMs } from "../../../../src/queue/state/definition-rules.js";

export interface ModelTask {
  status: TaskStatus;
  attempts: number;
  losses: number;
  lapses: number;
  runAtMs: number;
  fence: number;
  workerId: string;
  endedAttempts: number;
  /** When the task finished. */
  endedAtMs: number;
  /** 0 if the task has no deadline. */
  deadlineAtMs: number;
  uniqueKey: string;
  waitsFor: string[];
  cancelsOnDependencyFailure: boolean;
}

const LIVE_STATUSES = [TaskStatus.SCHEDULED, TaskStatus.PENDING, TaskStatus.RUNNING];

/** Whether a scheduled task is due and waits for no dependency. */
export function isDue({ runAtMs, waitsFor }: ModelTask, atMs: number): boolean {
  return runAtMs <= atMs && waitsFor.length === 0;
}

export class TaskModel {
  readonly tasks = new Map<string, ModelTask>();
  readonly #keys = new Map<string, { untilMs: number; id: string }>();
  /** Each operation's expiry time. */
  readonly #operations = new Map<string, number>();
  /** Tasks that have had dependents waiting for them. */
  readonly #awaited = new Set<string>();
  /** Finished tasks whose dependents are not settled yet, and whether each completed. */
  readonly settling = new Map<string, boolean>();
  readonly #promoted: string[] = [];
  /** Every reported outcome, in order, as text. */
  readonly reported: string[] = [];

  readonly #windowMs: number;

  constructor(windowMs: number) {
    this.#windowMs = windowMs;
  }

  /** Reports the tasks that the entry made pending and that still are. */
  closeEntry(): void {
    for (const id of new Set(this.#promoted.splice(0))) {
      if (this.tasks.get(id)?.status === TaskStatus.PENDING) this.reported.push(`promote ${id}`);
    }
  }

  apply(index: number, atMs: number, kind: CommandKind): void {
    switch (kind.$case) {
      case "putSchedule":
      case "deleteSchedule":
      case "fireSchedule":
      case "pauseSchedule":
      case "syncSchedules":
      case "resolveOccurrences":
      case "configureQueue":
      case "configureLimit":
      case "releaseHolds":
      case "drainNode":
      case "recordSteps":
      case "writeVariables":
      case "transact":
      case "keep":
      case "edit":
      case "recordWorkers":
      case "declareTypes":
      case "changeTokens":
      case "activateVersion":
      case "transfer":
        return;
      case "operate": {
        const { operation, command } = kind.value;
        if (operation === undefined || command?.kind === undefined) return;
        const { id, expiresAtMs } = operation;
        const untilMs = this.#operations.get(id) ?? 0;
        if (untilMs > atMs) this.#operations.set(id, Math.max(untilMs, expiresAtMs));
        else if (expiresAtMs > atMs) {
          this.#operations.set(id, expiresAtMs);
          this.apply(index, atMs, command.kind);
        }
        return;
      }
      case "submit":
        for (const task of kind.value.tasks) this.#submit(task, atMs);
        return;
      case "assign":
        for (const { taskId, attempt } of kind.value.assignments) {
          const task = this.tasks.get(taskId);
          const due = task?.status === TaskStatus.SCHEDULED && isDue(task, atMs);
          if (task === undefined || (task.status !== TaskStatus.PENDING && !due)) {
            this.reported.push(`contradiction ${taskId}`);
            continue;
          }
          task.status = TaskStatus.RUNNING;
          task.attempts = attempt;
          task.fence = index;
          task.workerId = kind.value.nodeId;
        }
        return;
      case "finish":
        for (const { taskId, fence, outcome, finishedAtMs } of kind.value.outcomes) {
          const task = this.#running(taskId, fence);
          if (task === undefined) continue;
          task.endedAttempts += 1;
          task.endedAtMs = finishedAtMs;
          if (outcome?.$case === "completed") this.#finish(taskId, task, TaskStatus.COMPLETED);
          if (outcome?.$case === "dead") this.#finish(taskId, task, TaskStatus.DEAD);
          if (outcome?.$case === "retry") {
            task.status = TaskStatus.SCHEDULED;
            task.runAtMs = outcome.value.runAtMs;
          }
        }
        return;
      case "release":
        for (const { taskId, fence, reason, runAtMs } of kind.value.releases) {
          const task = this.#running(taskId, fence);
          if (task === undefined) continue;
          task.status = runAtMs > atMs ? TaskStatus.SCHEDULED : TaskStatus.PENDING;
          if (runAtMs > atMs) task.runAtMs = runAtMs;
          task.attempts = Math.max(0, task.attempts - 1);
          if (reason === AttemptOutcome.LOST) task.losses += 1;
          if (reason === AttemptOutcome.LAPSED) task.lapses += 1;
          task.endedAttempts += 1;
        }
        return;
      case "cancel":
        for (const id of kind.value.taskIds) this.#cancel(id, atMs);
        return;
      case "retry":
        for (const id of kind.value.taskIds) this.#retry(id, atMs, kind.value.onlyDead);
        return;
      case "promote":
        this.#promote(kind.value.limit, atMs);
        return;
      case "drop":
        for (const id of kind.value.taskIds) {
          const isDead = this.tasks.get(id)?.status === TaskStatus.DEAD;
          if (isDead && !this.settling.has(id)) this.#remove(id);
        }
        return;
      case "overdue":
        for (const id of kind.value.taskIds) this.#overdue(id, atMs);
        return;
      case "settle":
        this.#settle(kind.value.limit, atMs);
        return;
      case "expire":
        this.#expire(kind.value);
    }
  }

  #submit(definition: TaskDefinition, atMs: number): void {
    const { id, idempotencyKey: key, uniqueKey, runAtMs, after } = definition;
    const keyEntry = key === "" ? undefined : this.#keys.get(key);
    const idForKey = keyEntry !== undefined && keyEntry.untilMs > atMs ? keyEntry.id : undefined;
    const existing = this.tasks.has(id) ? id : (idForKey ?? this.#uniqueKeyOwner(uniqueKey));
    if (existing !== undefined) {
      this.reported.push(`duplicate ${id} ${existing}`);
      return;
    }
    if (key !== "") this.#keys.set(key, { untilMs: atMs + this.#windowMs, id });
    const waitsFor = after.filter((other) => this.#isLive(other));
    for (const other of waitsFor) this.#awaited.add(other);
    const task: ModelTask = {
      status: runAtMs <= atMs && waitsFor.length === 0 ? TaskStatus.PENDING : TaskStatus.SCHEDULED,
      runAtMs,
      attempts: 0,
      losses: 0,
      lapses: 0,
      fence: 0,
      workerId: "",
      endedAttempts: 0,
      endedAtMs: 0,
      deadlineAtMs: deadlineAtMs(definition),
      uniqueKey,
      waitsFor,
      cancelsOnDependencyFailure: definition.onDependencyFailure !== OnDependencyFailure.RUN,
    };
    this.tasks.set(id, task);
    const failed = after.some((other) => {
      return !this.#isLive(other) && this.tasks.get(other)?.status !== TaskStatus.COMPLETED;
    });
    if (failed && task.cancelsOnDependencyFailure) this.#cancelDependent(id, task, atMs);
    else if (task.status === TaskStatus.PENDING && (uniqueKey !== "" || after.length > 0)) {
      this.#promoted.push(id);
    }
  }

  #isLive(id: string): boolean {
    const task = this.tasks.get(id);
    return task !== undefined && LIVE_STATUSES.includes(task.status);
  }

  #uniqueKeyOwner(key: string): string | undefined {
    if (key === "") return undefined;
    return [...this.tasks.keys()].find((id) => {
      return this.#isLive(id) && this.tasks.get(id)?.uniqueKey === key;
    });
  }

  /** Finishes a task. Its dependents are updated later, by a settle command. */
  #finish(id: string, task: ModelTask, status: TaskStatus): void {
    task.status = status;
    if (!this.#awaited.has(id)) return;
    this.settling.set(id, status === TaskStatus.COMPLETED);
    this.reported.push(`settling ${id}`);
  }

  #cancelDependent(id: string, task: ModelTask, atMs: number): void {
    task.endedAtMs = atMs;
    this.#finish(id, task, TaskStatus.CANCELLED);
  }

  #overdue(id: string, atMs: number): void {
    const task = this.tasks.get(id);
    if (task === undefined) return;
    const { deadlineAtMs: deadline } = task;
    if (this.#isLive(id) && deadline > 0 && deadline <= atMs) {
      if (task.status === TaskStatus.RUNNING) task.endedAttempts += 1;
      task.endedAtMs = atMs;
      this.#finish(id, task, TaskStatus.DEAD);
    } else if (task.status === TaskStatus.PENDING) this.#promoted.push(id);
  }

  /** Settles failures first, then by id. Each task's dependents are processed in submission order. */
  #settle(limit: number, atMs: number): void {
    for (let remaining = limit; remaining > 0;) {
      const [head] = this.#settlingInOrder();
      if (head === undefined) return;
      const [awaited, completed] = head;
      const waiting = [...this.tasks].filter(([, task]) => {
        return task.status === TaskStatus.SCHEDULED && task.waitsFor.includes(awaited);
      });
      const chosen = waiting.slice(0, remaining);
      for (const [id, task] of chosen) {
        if (task.status !== TaskStatus.SCHEDULED) continue;
        if (!completed && task.cancelsOnDependencyFailure) {
          this.#cancelDependent(id, task, atMs);
          continue;
        }
        task.waitsFor = task.waitsFor.filter((other) => other !== awaited);
        if (task.waitsFor.length > 0 || task.runAtMs > atMs) continue;
        task.status = TaskStatus.PENDING;
        this.#promoted.push(id);
      }
      if (chosen.length < remaining) {
        this.settling.delete(awaited);
        if (!this.#isLive(awaited)) this.#awaited.delete(awaited);
      }
      remaining -= Math.max(1, chosen.length);
    }
    const [rest] = this.#settlingInOrder();
    if (rest !== undefined) this.reported.push(`settling ${rest[0]}`);
  }

  #settlingInOrder(): (readonly [string, boolean])[] {
    return [...this.settling].sort(([a, x], [b, y]) => Number(x) - Number(y) || (a < b ? -1 : 1));
  }

  #running(id: string, fence: number): ModelTask | undefined {
    const task = this.tasks.get(id);
    if (task?.status === TaskStatus.RUNNING && task.fence === fence) return task;
    this.reported.push(`stale ${id}`);
    return undefined;
  }

  #cancel(id: string, atMs: number): void {
    const task = this.tasks.get(id);
    this.reported.push(`cancel ${id} ${task?.status ?? TaskStatus.UNSPECIFIED}`);
    if (task === undefined) return;
    if (task.status === TaskStatus.RUNNING) task.endedAttempts += 1;
    if (!LIVE_STATUSES.includes(task.status)) return;
    task.endedAtMs = atMs;
    this.#finish(id, task, TaskStatus.CANCELLED);
  }

  #retry(id: string, atMs: number, onlyDead: boolean): void {
    const task = this.tasks.get(id);
    const isCancelled = task?.status === TaskStatus.CANCELLED && !onlyDead;
    const retryable = task?.status === TaskStatus.DEAD || isCancelled;
    const isRetried = retryable && this.#uniqueKeyOwner(task.uniqueKey) === undefined;
    this.reported.push(`retry ${id} ${isRetried ? "pending" : (task?.status ?? 0)}`);
    if (!isRetried) return;
    this.#promoted.push(id);
    const resetFields = {
      attempts: 0,
      losses: 0,
      lapses: 0,
      runAtMs: atMs,
      deadlineAtMs: 0,
      waitsFor: [],
    };
    Object.assign(task, { status: TaskStatus.PENDING, ...resetFields });
    this.settling.delete(id);
  }

  #remove(id: string): void {
    this.tasks.delete(id);
    this.#awaited.delete(id);
  }

  #expire({ rules, limit }: ExpireCommand): void {
    let remaining = limit;
    for (const { status, endedBeforeMs, maxCount } of rules) {
      const finished = [...this.tasks]
        .filter(([, task]) => task.status === status)
        .sort(([a, x], [b, y]) => x.endedAtMs - y.endedAtMs || (a < b ? -1 : 1));
      const due = finished.filter(([, { endedAtMs }]) => endedAtMs < endedBeforeMs).length;
      const removed = finished.slice(
        0,
        Math.min(remaining, Math.max(due, finished.length - maxCount)),
      );
      for (const [id] of removed) if (!this.settling.has(id)) this.#remove(id);
      remaining -= removed.length;
    }
  }

  #promote(limit: number, atMs: number): void {
    const due = [...this.tasks]
      .filter(([, task]) => task.status === TaskStatus.SCHEDULED && isDue(task, atMs))
      .sort(([a, x], [b, y]) => x.runAtMs - y.runAtMs || (a < b ? -1 : 1))
      .slice(0, limit);
    for (const [id, task] of due) {
      task.status = TaskStatus.PENDING;
      this.#promoted.push(id);
    }
  }
}
