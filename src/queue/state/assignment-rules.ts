// Defines what each log command does to a task's assignment. The assignment table applies these rules to
// committed entries, and the leader's speculative state applies them to proposals. The Lua scripts implement
// the same rules, which test/integration/queue/state/assignment-rules.test.ts checks.
//
//   Assign           starts an attempt, unless one is running. The entry's index is its fence.
//   Finish, Release  end the running attempt if they carry its fence.
//   Transact         ends an attempt exactly as its Finish or Release would.
//   Cancel           ends the running attempt, whatever its fence, unless it belongs to a rollback.
//   Overdue          ends the running attempt if its deadline has passed.
import type { RunningTask } from "../../contract/worker-protocol.js";
import type { AssignCommand, Assignment, Finish, Release } from "../../gen/mesh/v1/command.js";
import { RULE } from "../old-formats/rules.js";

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

/** Whether the task has a deadline, and it has passed at `atMs`. */
export function isOverdue(
  { deadlineAtMs }: { readonly deadlineAtMs: number },
  atMs: number,
): boolean {
  return deadlineAtMs > 0 && deadlineAtMs <= atMs;
}

/** The running attempts, by task ID. */
export interface Attempts {
  get(taskId: string): RunningTask | undefined;
}

/** The attempt that an Assign command in the entry at `index` starts. */
export function newAttempt(
  command: AssignCommand,
  assignment: Assignment,
  index: number,
  atMs: number,
  meshVersion: number,
): RunningTask {
  const leaseMs = meshVersion >= RULE.RECORDED_LEASES ? command.leaseMs : undefined;
  return { nodeId: command.nodeId, fence: index, assignedAtMs: atMs, assignment, leaseMs };
}

/** The attempt that a Finish or Release ends, if any. */
export function endedByReport(
  attempts: Attempts,
  { taskId, fence }: Pick<Finish | Release, "taskId" | "fence">,
): RunningTask | undefined {
  const running = attempts.get(taskId);
  return acceptsFence(running, fence) ? running : undefined;
}

/** The attempt that a Cancel ends, if any. */
export function endedByCancel(
  attempts: Attempts,
  taskId: string,
  skipsUndos = false,
): RunningTask | undefined {
  const running = attempts.get(taskId);
  return isRollback(running) && !skipsUndos ? undefined : running;
}

/** Whether the attempt runs the undos of its task. */
export function isRollback(running: RunningTask | undefined): boolean {
  return running?.assignment.rollbackStatus !== undefined;
}

/** The attempt that an Overdue ends, if any. A retry may have removed the deadline since it was proposed. */
export function endedByDeadline(
  attempts: Attempts,
  taskId: string,
  atMs: number,
): RunningTask | undefined {
  const running = attempts.get(taskId);
  return running !== undefined && isOverdue(running.assignment, atMs) ? running : undefined;
}
