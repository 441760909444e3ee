// Tracks the unfinished attempts assigned to this worker. A node's own worker reads them from the log. An
// external worker learns them from the node that it is attached to.
import { HighChurnMap } from "../../../platform/collections/high-churn-map.js";
import {
  type AttemptEnding,
  AttemptEndingCause,
  type HeldAttempt,
  type TaskToRun,
} from "../../../gen/mesh/v1/external_worker_service.js";
import { Assignment, Release } from "../../../gen/mesh/v1/command.js";
import { TaskDefinition } from "../../../gen/mesh/v1/task.js";
import type { QueueChange, RunningTask } from "../../../contract/worker-protocol.js";
import { withHandlerFields } from "../../../contract/resources/submission.js";

interface AssignedTask {
  readonly running: RunningTask;
  readonly definition: TaskDefinition;
  readonly keepsSlot: boolean;
}

const EMPTY_ASSIGNMENT = Assignment.decode(new Uint8Array());
const EMPTY_DEFINITION = TaskDefinition.decode(new Uint8Array());
const EMPTY_RELEASE = Release.decode(new Uint8Array());

export class AssignedTasks {
  readonly #tasks = new HighChurnMap<string, AssignedTask>();
  readonly #slots: number;
  #seenIndex = 0;

  constructor(slots: number) {
    this.#slots = slots;
  }

  /** The highest log index that a node has reported. */
  get seenIndex(): number {
    return this.#seenIndex;
  }

  get size(): number {
    return this.#tasks.size;
  }

  get(taskId: string): RunningTask | undefined {
    return this.#tasks.get(taskId)?.running;
  }

  /** Resets the index after the mesh is re-bootstrapped with a new log. */
  resetIndex(): void {
    this.#seenIndex = 0;
  }

  /** Returns all tasks, because this table holds only one worker. */
  ofNode(): Iterable<RunningTask> {
    return [...this.#tasks.values()].map(({ running }) => running);
  }

  definitionOf(taskId: string): TaskDefinition | undefined {
    return this.#tasks.get(taskId)?.definition;
  }

  keepsSlot(taskId: string): boolean {
    return this.#tasks.get(taskId)?.keepsSlot === true;
  }

  /** The held attempts, as reported to the next node. */
  held(): HeldAttempt[] {
    return [...this.#tasks].map(([taskId, { running }]) => ({ taskId, fence: running.fence }));
  }

  /** Records assignments and returns the resulting changes. */
  recordAssigned(nodeId: string, tasks: readonly TaskToRun[], nowMs: number): QueueChange[] {
    return tasks.map((task) => {
      const { taskId, fence, type, deadlineAtMs, attempt, maxAttempts } = task;
      const behindSlots = task.prefetched === true ? this.#slots : undefined;
      const assignment = {
        ...EMPTY_ASSIGNMENT,
        taskId,
        type,
        attempt,
        maxAttempts,
        deadlineAtMs,
        behindSlots,
        backoff: task.backoff,
        resumed: task.resumed,
        batch: task.batch,
      };
      const running = { nodeId, fence, assignedAtMs: nowMs, assignment };
      const { data, timeoutMs, traceparent, tracestate, after } = task;
      const definition = withHandlerFields(task, {
        ...EMPTY_DEFINITION,
        id: taskId,
        type,
        data,
        timeoutMs,
        traceparent,
        tracestate,
        after,
        createdAtMs: task.createdAtMs ?? nowMs,
      });
      this.#seenIndex = Math.max(this.#seenIndex, fence);
      this.#tasks.set(taskId, { running, definition, keepsSlot: task.ordered === true });
      return { kind: "assigned", running };
    });
  }

  /** Records that the log ended these attempts at `index`, and returns the resulting changes. */
  recordEnded(index: number, attempts: readonly AttemptEnding[]): QueueChange[] {
    this.#seenIndex = Math.max(this.#seenIndex, index);
    return attempts.flatMap(({ taskId, fence, cause }) => {
      const running = this.get(taskId);
      if (running?.fence !== fence) return [];
      this.#tasks.delete(taskId);
      return [endingChange(taskId, running, cause)];
    });
  }
}

function endingChange(
  taskId: string,
  running: RunningTask,
  cause: AttemptEndingCause,
): QueueChange {
  switch (cause) {
    case AttemptEndingCause.CANCELLED:
      return { kind: "cancelled", taskId, running };
    case AttemptEndingCause.OVERDUE:
      return { kind: "overdue", taskId, running };
    case AttemptEndingCause.REPORTED:
    case AttemptEndingCause.RELEASED:
    case AttemptEndingCause.UNSPECIFIED:
    case AttemptEndingCause.UNRECOGNIZED:
      return {
        kind: "released",
        running,
        release: { ...EMPTY_RELEASE, taskId, fence: running.fence },
      };
  }
}
