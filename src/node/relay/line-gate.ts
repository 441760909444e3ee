// What the tasks of an external worker write down, at the pace that a node holds its own tasks to.
import type { TaskLogLine } from "../../gen/mesh/v1/task_log.js";
import type { TaskLog } from "../../gen/mesh/v1/worker_service.js";
import { LineAllowance, LINES_PER_SECOND } from "../../worker/attempts/log-line.js";
import { boundedLine } from "./worker-words.js";

export class LineGate {
  /** By task; bounded by the worker's slots, as the log ends each. */
  readonly #allowances = new Map<string, LineAllowance>();

  /** The lines that may go on, cut to their bounds; how many were left out stands in one of its own. */
  pass({ taskId, fence, lines }: TaskLog, attempt: number): TaskLog {
    const allowance = this.#allowances.get(taskId) ?? new LineAllowance();
    this.#allowances.set(taskId, allowance);
    const nowMs = Date.now();
    const passed: TaskLogLine[] = [];
    for (const line of lines) {
      if (!allowance.take(nowMs)) continue;
      const heldBack = allowance.takeHeldBack();
      if (heldBack > 0) passed.push(leftOut(heldBack, attempt, nowMs));
      passed.push(boundedLine(line, attempt, nowMs));
    }
    return { taskId, fence, lines: passed };
  }

  ended(taskId: string): void {
    this.#allowances.delete(taskId);
  }
}

function leftOut(count: number, attempt: number, atMs: number): TaskLogLine {
  const message = `${count} lines dropped: a task may write ${LINES_PER_SECOND} per second`;
  return { atMs, attempt, level: "warn", message, fields: "" };
}
