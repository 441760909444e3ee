// Tracks which node runs which task. Every node holds the table in memory and changes it only by applying the
// log, so it is identical at the same index. A task stays in it from Assign to Finish, Release or Cancel, so
// slots and prefetch credit bound its size.
import type { CommandBatch } from "../../gen/mesh/v1/command.js";
import type { RunningTask, QueueChange } from "../../contract/worker-protocol.js";
import { LONG_LEASES_SINCE, SPOKEN_VERSION } from "./mesh-version.js";

interface Attempt {
  /** The fencing token: the index of the log entry that assigned the task. */
  readonly fence: number;
}

/**
 * Whether a result or release that carries `fence` takes effect. It may be a duplicate, or arrive after
 * the task was reassigned. Only the attempt that owns the task now may end it.
 *
 * @param running the task's current attempt; undefined if the task is not assigned
 */
export function acceptsFence(running: Attempt | undefined, fence: number): boolean {
  return running?.fence === fence;
}

export class AssignmentTable {
  readonly #byTask = new Map<string, RunningTask>();
  readonly #byNode = new Map<string, Map<string, RunningTask>>();

  #contradiction: string | undefined;

  /** Describes the last conflicting assignment in the log, if any. */
  get contradiction(): string | undefined {
    return this.#contradiction;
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
  waiting(nodeIds: Iterable<string> = this.nodes()): Set<RunningTask> {
    const waiting = new Set<RunningTask>();
    for (const nodeId of nodeIds) {
      let ahead = 0;
      for (const running of this.ofNode(nodeId)) {
        if (ahead >= (running.assignment.behindSlots ?? Infinity)) waiting.add(running);
        ahead += 1;
      }
    }
    return waiting;
  }

  busySlotsOf(nodeId: string): number {
    return this.countOfNode(nodeId) - this.waiting([nodeId]).size;
  }

  /** Nodes that run at least one task. */
  nodes(): Iterable<string> {
    return this.#byNode.keys();
  }

  all(): Iterable<RunningTask> {
    return this.#byTask.values();
  }

  /** Applies the commands of the entry at `index`. Deterministic: it reads no clock. */
  apply(index: number, batch: CommandBatch, version = SPOKEN_VERSION): readonly QueueChange[] {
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
            const running = {
              nodeId: kind.value.nodeId,
              fence: index,
              assignedAtMs: batch.atMs,
              assignment,
              // An older node would leave it out of its snapshot, and the tables would diverge.
              leaseMs: version >= LONG_LEASES_SINCE ? kind.value.leaseMs : undefined,
            };
            if (this.#insert(running)) changes.push({ kind: "assigned", running });
          }
          break;
        case "finish":
          for (const finish of kind.value.outcomes) {
            const running = this.#remove(finish.taskId, finish.fence);
            if (running !== undefined) changes.push({ kind: "finished", running, finish });
          }
          break;
        case "release":
          for (const release of kind.value.releases) {
            const running = this.#remove(release.taskId, release.fence);
            if (running !== undefined) changes.push({ kind: "released", running, release });
          }
          break;
        case "cancel":
          for (const taskId of kind.value.taskIds) {
            const fence = this.#byTask.get(taskId)?.fence;
            const running = fence === undefined ? undefined : this.#remove(taskId, fence);
            changes.push({ kind: "cancelled", taskId, running });
          }
          break;
        case "overdue":
          for (const taskId of kind.value.taskIds) {
            const running = this.#removeOverdue(taskId, batch.atMs);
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
        case "drainNode":
        case "configureQueue":
        case "declareTypes":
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
  restore(all: Iterable<RunningTask>): void {
    this.#byTask.clear();
    this.#byNode.clear();
    for (const running of all) this.#insert(running);
  }

  /**
   * The first assignment wins, as in Redis. A second one indicates a corrupt log or a bug. It is reported and
   * ignored, because throwing would crash every node on every replay.
   */
  #insert(running: RunningTask): boolean {
    const { taskId } = running.assignment;
    const before = this.#byTask.get(taskId);
    if (before !== undefined) {
      this.#contradiction =
        `task ${taskId} was assigned at ${running.fence} to ${running.nodeId} while its ` +
        `assignment of ${before.fence} to ${before.nodeId} stands`;
      return false;
    }
    this.#byTask.set(taskId, running);
    const ofNode = this.#byNode.get(running.nodeId);
    if (ofNode === undefined) this.#byNode.set(running.nodeId, new Map([[taskId, running]]));
    else ofNode.set(taskId, running);
    return true;
  }

  /** As in Redis, an attempt whose deadline was lifted continues. */
  #removeOverdue(taskId: string, atMs: number): RunningTask | undefined {
    const running = this.#byTask.get(taskId);
    if (running === undefined) return undefined;
    const { deadlineAtMs } = running.assignment;
    if (deadlineAtMs === 0 || deadlineAtMs > atMs) return undefined;
    return this.#remove(taskId, running.fence);
  }

  /** Removes the assignment if `fence` matches the running attempt. A stale fence changes nothing. */
  #remove(taskId: string, fence: number): RunningTask | undefined {
    const running = this.#byTask.get(taskId);
    if (!acceptsFence(running, fence) || running === undefined) return undefined;
    this.#byTask.delete(taskId);
    const ofNode = this.#byNode.get(running.nodeId);
    ofNode?.delete(taskId);
    if (ofNode?.size === 0) this.#byNode.delete(running.nodeId);
    return running;
  }
}
