// What the mesh has assigned to this worker and has not told the end of: for a node's own worker the log is
// that; here it is told by whichever node the worker is attached to.
import { PassingMap } from "../../../platform/collections/passing-map.js";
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
  readonly hasOrderedKey: boolean;
}

const NO_ASSIGNMENT = Assignment.decode(new Uint8Array());
const NO_DEFINITION = TaskDefinition.decode(new Uint8Array());
const NO_RELEASE = Release.decode(new Uint8Array());

export class AssignedTasks {
  readonly #tasks = new PassingMap<string, AssignedTask>();
  readonly #slots: number;
  #seenIndex = 0;

  constructor(slots: number) {
    this.#slots = slots;
  }

  /** Newest entry of the log that a node has told something of. */
  get seenIndex(): number {
    return this.#seenIndex;
  }

  get(taskId: string): RunningTask | undefined {
    return this.#tasks.get(taskId)?.running;
  }

  /** The log is another one from now on: the mesh was founded anew. */
  forgetIndex(): void {
    this.#seenIndex = 0;
  }

  /** There is one worker here. */
  ofNode(): Iterable<RunningTask> {
    return [...this.#tasks.values()].map(({ running }) => running);
  }

  definitionOf(taskId: string): TaskDefinition | undefined {
    return this.#tasks.get(taskId)?.definition;
  }

  hasOrderedKey(taskId: string): boolean {
    return this.#tasks.get(taskId)?.hasOrderedKey === true;
  }

  /** As the next node is to be told. */
  held(): HeldAttempt[] {
    return [...this.#tasks].map(([taskId, { running }]) => ({ taskId, fence: running.fence }));
  }

  /** @returns what is new by it */
  assigned(nodeId: string, tasks: readonly TaskToRun[], nowMs: number): QueueChange[] {
    return tasks.map((task) => {
      const { taskId, fence, type, deadlineAtMs, attempt, maxAttempts } = task;
      const behindSlots = task.prefetched === true ? this.#slots : undefined;
      const assignment = {
        ...NO_ASSIGNMENT,
        taskId,
        type,
        attempt,
        maxAttempts,
        deadlineAtMs,
        behindSlots,
        resumed: task.resumed,
      };
      const running = { nodeId, fence, assignedAtMs: nowMs, assignment };
      const { data, timeoutMs, traceparent, tracestate, after } = task;
      const definition = withHandlerFields(task, {
        ...NO_DEFINITION,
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
      this.#tasks.set(taskId, { running, definition, hasOrderedKey: task.ordered === true });
      return { kind: "assigned", running };
    });
  }

  /** The log has ended these attempts at `index`. @returns what has changed by it */
  ended(index: number, attempts: readonly AttemptEnding[]): QueueChange[] {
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
        release: { ...NO_RELEASE, taskId, fence: running.fence },
      };
  }
}
