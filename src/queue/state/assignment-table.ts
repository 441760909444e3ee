// Tracks which node runs which task. Every node holds the table in memory and changes it only by applying the
// log, so it is identical at the same index. A task stays in it from Assign to Finish, Release or Cancel, so
// slots and prefetch credit bound its size. assignment-rules.ts defines what each command does.
import type {
  CommandBatch,
  Finish,
  LoggedTransaction,
  Release,
} from "../../gen/mesh/v1/command.js";
import { type RunningTask, type QueueChange, slotCountOf } from "../../contract/worker-protocol.js";
import { submissionsOf } from "./definition-rules.js";
import { endedByCancel, endedByDeadline, endedByReport, newAttempt } from "./assignment-rules.js";
import { SUPPORTED_VERSION } from "./mesh-version.js";

export class AssignmentTable {
  readonly #byTask = new Map<string, RunningTask>();
  readonly #byNode = new Map<string, Map<string, RunningTask>>();

  #conflict: string | undefined;

  /** Describes the last conflicting assignment in the log, if any. */
  get conflict(): string | undefined {
    return this.#conflict;
  }

  get size(): number {
    return this.#byTask.size;
  }

  get(taskId: string): RunningTask | undefined {
    return this.#byTask.get(taskId);
  }

  /** Tasks that run on a node, oldest assignment first. */
  ofNode(nodeId: string): Iterable<RunningTask> {
    return this.#byNode.get(nodeId)?.values() ?? [];
  }

  countOfNode(nodeId: string): number {
    return this.#byNode.get(nodeId)?.size ?? 0;
  }

  /** Prefetched tasks that have no slot yet, as far as the log shows: workers start tasks in order. */
  awaitingSlot(nodeIds: Iterable<string> = this.nodes()): Set<RunningTask> {
    const waiting = new Set<RunningTask>();
    for (const nodeId of nodeIds) {
      let tasksAhead = 0;
      const batchesAhead = new Set<number>();
      for (const running of this.ofNode(nodeId)) {
        const { behindSlots = Infinity, batch } = running.assignment;
        if (tasksAhead + batchesAhead.size >= behindSlots) waiting.add(running);
        if (batch === undefined) tasksAhead += 1;
        else batchesAhead.add(batch.id);
      }
    }
    return waiting;
  }

  busySlotsOf(nodeId: string): number {
    const assignments = Array.from(this.ofNode(nodeId), ({ assignment }) => assignment);
    return slotCountOf(assignments) - this.awaitingSlot([nodeId]).size;
  }

  /** Nodes that run at least one task. */
  nodes(): Iterable<string> {
    return this.#byNode.keys();
  }

  tasks(): Iterable<RunningTask> {
    return this.#byTask.values();
  }

  /** Applies the commands of the entry at `index`. Deterministic: it reads no clock. */
  apply(index: number, batch: CommandBatch, version = SUPPORTED_VERSION): readonly QueueChange[] {
    const changes: QueueChange[] = [];
    for (const { kind } of batch.commands) {
      if (kind === undefined) continue;
      switch (kind.$case) {
        case "submit":
          for (const task of kind.value.tasks) {
            changes.push({ kind: "submitted", task, scheduled: task.runAtMs > batch.atMs });
          }
          break;
        case "assign":
          for (const assignment of kind.value.assignments) {
            const running = newAttempt(kind.value, assignment, index, batch.atMs, version);
            if (this.#insert(running)) changes.push({ kind: "assigned", running });
          }
          break;
        case "finish":
          for (const finish of kind.value.outcomes) this.#finish(finish, changes);
          break;
        case "release":
          for (const release of kind.value.releases) this.#release(release, changes);
          break;
        case "transact":
          for (const transaction of kind.value.transactions) this.#transact(transaction, changes);
          break;
        case "cancel":
          for (const taskId of kind.value.taskIds) {
            const running = this.#remove(endedByCancel(this, taskId, kind.value.skipsUndos));
            if (!this.#byTask.has(taskId)) changes.push({ kind: "cancelled", taskId, running });
          }
          break;
        case "overdue":
          for (const taskId of kind.value.taskIds) {
            const running = this.#remove(endedByDeadline(this, taskId, batch.atMs));
            changes.push({ kind: "overdue", taskId, running });
          }
          break;
        case "retry":
          for (const taskId of kind.value.taskIds) changes.push({ kind: "retried", taskId });
          break;
        case "settle":
          changes.push({ kind: "settled" });
          break;
        case "recordSteps":
        case "writeVariables":
        case "edit":
        case "promote":
        case "keep":
        case "drop":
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
        case "configureLimit":
        case "recordWorkers":
        case "declareTypes":
        case "changeTokens":
        case "activateVersion":
        case "transfer":
          break;
        // The wrapped command is applied separately if it takes effect. See operation-steps.ts.
        case "operate":
          break;
      }
    }
    return changes;
  }

  toSnapshot(): RunningTask[] {
    return [...this.#byTask.values()];
  }

  /** Replaces the table with the contents of a snapshot. */
  restore(tasks: Iterable<RunningTask>): void {
    this.#byTask.clear();
    this.#byNode.clear();
    for (const running of tasks) this.#insert(running);
  }

  #finish(finish: Finish, changes: QueueChange[]): void {
    const running = this.#remove(endedByReport(this, finish));
    if (running !== undefined) changes.push({ kind: "finished", running, finish });
  }

  #release(release: Release, changes: QueueChange[]): void {
    const running = this.#remove(endedByReport(this, release));
    if (running !== undefined) changes.push({ kind: "released", running, release });
  }

  /** As with keys, a submission is counted even if Redis turns out not to create its task. */
  #transact({ ending, changes: list }: LoggedTransaction, changes: QueueChange[]): void {
    if (ending?.$case === "finish") this.#finish(ending.value, changes);
    else if (ending !== undefined) this.#release(ending.value, changes);
    for (const { task, placement } of submissionsOf(list)) {
      if (task?.$case !== "definition") continue;
      const scheduled =
        task.value.runAtMs > task.value.createdAtMs ||
        (placement?.kind?.$case ?? "front") !== "front";
      changes.push({ kind: "submitted", task: task.value, scheduled });
    }
  }

  /**
   * The first assignment wins, as in Redis. A second one indicates a corrupt log or a bug. It is reported and
   * ignored, because throwing would crash every node on every replay.
   */
  #insert(running: RunningTask): boolean {
    const { taskId } = running.assignment;
    const existing = this.#byTask.get(taskId);
    if (existing !== undefined) {
      this.#conflict =
        `task ${taskId} was assigned to ${running.nodeId} with fence ${running.fence} while its ` +
        `assignment to ${existing.nodeId} with fence ${existing.fence} is still active`;
      return false;
    }
    this.#byTask.set(taskId, running);
    const nodeTasks = this.#byNode.get(running.nodeId);
    if (nodeTasks === undefined) this.#byNode.set(running.nodeId, new Map([[taskId, running]]));
    else nodeTasks.set(taskId, running);
    return true;
  }

  /** Removes the attempt, if there is one, and returns it. */
  #remove(running: RunningTask | undefined): RunningTask | undefined {
    if (running === undefined) return undefined;
    const { taskId } = running.assignment;
    this.#byTask.delete(taskId);
    const nodeTasks = this.#byNode.get(running.nodeId);
    nodeTasks?.delete(taskId);
    if (nodeTasks?.size === 0) this.#byNode.delete(running.nodeId);
    return running;
  }
}
