// The words for what becomes of tasks, the same over HTTP and in the client.
import { AttemptOutcome, TaskStatus } from "../../gen/mesh/v1/task.js";

/** The words for the states of a task that can be asked for. */
export const statusByName = {
  scheduled: TaskStatus.SCHEDULED,
  pending: TaskStatus.PENDING,
  running: TaskStatus.RUNNING,
  completed: TaskStatus.COMPLETED,
  failed: TaskStatus.FAILED,
  dead: TaskStatus.DEAD,
  cancelled: TaskStatus.CANCELLED,
} as const;

/** "unknown" is one that a later version of the nodes has. */
export type TaskStatusWord = keyof typeof statusByName | "unknown";

export type AttemptOutcomeWord =
  | "completed"
  | "failed"
  | "timed_out"
  | "lost"
  | "handed_back"
  | "cancelled"
  | "lapsed"
  | "unknown";

/** The word for a status, as clients see it. */
export const statusName: Readonly<Record<TaskStatus, TaskStatusWord>> = {
  [TaskStatus.UNSPECIFIED]: "pending",
  [TaskStatus.SCHEDULED]: "scheduled",
  [TaskStatus.PENDING]: "pending",
  [TaskStatus.RUNNING]: "running",
  [TaskStatus.COMPLETED]: "completed",
  [TaskStatus.FAILED]: "failed",
  [TaskStatus.DEAD]: "dead",
  [TaskStatus.CANCELLED]: "cancelled",
  [TaskStatus.UNRECOGNIZED]: "unknown",
};

const ENDS: readonly TaskStatus[] = [TaskStatus.COMPLETED, TaskStatus.DEAD, TaskStatus.CANCELLED];

/** Whether a task with this status will not change unless somebody runs it again. */
export function isEnd(status: TaskStatus): boolean {
  return ENDS.includes(status);
}

/** The word for how an attempt ended, as clients see it. */
export const outcomeName: Readonly<Record<AttemptOutcome, AttemptOutcomeWord>> = {
  [AttemptOutcome.UNSPECIFIED]: "unknown",
  [AttemptOutcome.COMPLETED]: "completed",
  [AttemptOutcome.FAILED]: "failed",
  [AttemptOutcome.TIMED_OUT]: "timed_out",
  [AttemptOutcome.LOST]: "lost",
  [AttemptOutcome.HANDED_BACK]: "handed_back",
  [AttemptOutcome.CANCELLED]: "cancelled",
  [AttemptOutcome.LAPSED]: "lapsed",
  [AttemptOutcome.UNRECOGNIZED]: "unknown",
};
