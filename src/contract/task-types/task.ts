// A task as the SDK returns it. The fields come from the tables; those listed here add documentation.
import type { Task as WireTask } from "../../gen/mesh/v1/task.js";
import { requirePresent, type ValueOf } from "../resources/fields.js";
import { type ATTEMPT, TASK, type TaskStatusWord } from "../resources/task.js";

/** The state of a task. A failed task that is waiting to retry is `scheduled`. */
export type TaskStatus = TaskStatusWord;

export type Attempt = ValueOf<typeof ATTEMPT>;

export interface Task<Data = unknown, Result = unknown> extends ValueOf<typeof TASK> {
  readonly data: Data;
  readonly result: Result | null;
  /** 0 to 9, 9 runs first. */
  readonly priority: number;
  /** Number of attempts started. */
  readonly attempts: number;
  /** Node of the running or last attempt. */
  readonly workerId: string | null;
  /** Fencing token of the running or last attempt. */
  readonly fence: number | null;
  /** Progress reported by the handler, 0 to 100. */
  readonly progress: number | null;
  /** The last 20 finished attempts, oldest first. */
  readonly history: readonly Attempt[];
  /** Time limit per attempt, in milliseconds. */
  readonly timeoutMs: number | null;
  /** Id of the task whose handler submitted this one. */
  readonly parent: string | null;
  /** Unfinished tasks in `after`. */
  readonly waitsFor: readonly string[];
  /** Set if the caller may not read `data`, `result` and `metadata`, which then hold placeholders. */
  readonly payloadHidden?: true;
  /** Set if a list has replaced large `data` or a large `result` with "(omitted)". Read the task to get them. */
  readonly valuesOmitted?: true;
}

/** Converts a protobuf task to its SDK form. The types of `data` and `result` are not checked. */
export function taskFrom<Data = unknown, Result = unknown>(
  wire: WireTask | undefined,
): Task<Data, Result> {
  return TASK.value(requirePresent(wire)) as Task<Data, Result>;
}
