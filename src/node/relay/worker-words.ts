// Applies the limits of a node's own worker to an external worker's reports. That worker is an untrusted
// program, and others read its output.
import type { ErrorDetails } from "../../gen/mesh/v1/task.js";
import { jsonFaultOf } from "../../contract/input/json-text.js";
import { SUBMISSION_LIMITS } from "../../contract/input/request-limits.js";
import type { TaskLogLine } from "../../gen/mesh/v1/task_log.js";
import type { TaskFailure, TaskReport, TaskLog } from "../../gen/mesh/v1/worker_service.js";
import {
  type LogLevel,
  MAX_LINE_LENGTH,
  LineAllowance,
  LINES_PER_SECOND,
} from "../../worker/attempts/log-line.js";
import {
  boundedCause,
  cutText,
  DEFAULT_MAX_RESULT_BYTES,
  failure,
  MAX_ERROR_MESSAGE_LENGTH,
  MAX_ERROR_NAME_LENGTH,
  MAX_ERROR_STACK_LENGTH,
  MAX_WRAPPED_ERRORS,
  resultOfJson,
} from "../../worker/attempts/outcome.js";

const LEVELS: ReadonlySet<string> = new Set<LogLevel>(["debug", "info", "warn", "error"]);
/** A timestamp that is off by more than this is replaced, because the worker's clock may be wrong. */
const MAX_CLOCK_ERROR_MS = 86_400_000;

/** Truncates a report to the limits of the log. An invalid result becomes a non-retryable failure. */
export function boundedReport(report: TaskReport): TaskReport {
  return { ...report, outcome: boundedOutcome(report.outcome) };
}

function boundedOutcome(outcome: TaskReport["outcome"]): TaskReport["outcome"] {
  switch (outcome?.$case) {
    case undefined: {
      const message = "the worker reported an unknown outcome";
      return { $case: "failure", value: failure("UnusableReport", message, true) };
    }
    case "result": {
      const checked = resultOfJson(outcome.value, DEFAULT_MAX_RESULT_BYTES);
      if (checked.kind !== "failure") return outcome;
      return { $case: "failure", value: checked.failure };
    }
    case "failure":
      return { $case: "failure", value: boundedFailure(outcome.value) };
    // The leader validates it.
    case "suspended":
      return outcome;
    case "handedBack":
    case "lost":
      return { ...outcome, value: cutText(outcome.value, MAX_ERROR_MESSAGE_LENGTH) };
  }
}

function boundedFailure({ error, retryAfterMs, ...rest }: TaskFailure): TaskFailure {
  const { name = "", message = "", stack = "", details } = error ?? {};
  const bounded = {
    ...rest,
    error: {
      name: cutText(name || "Error", MAX_ERROR_NAME_LENGTH),
      message: cutText(message, MAX_ERROR_MESSAGE_LENGTH),
      stack: cutText(stack, MAX_ERROR_STACK_LENGTH),
      details: details && boundedDetails(details),
    },
  };
  if (retryAfterMs === undefined) return bounded;
  return { ...bounded, retryAfterMs: Math.min(retryAfterMs, SUBMISSION_LIMITS.attemptMs) };
}

/** A cause is at most one level below the previous one, so readers can rely on its depth. */
function boundedDetails({ code, causes }: ErrorDetails): ErrorDetails {
  let depth = 0;
  return {
    code: cutText(code, MAX_ERROR_NAME_LENGTH),
    causes: causes.slice(0, MAX_WRAPPED_ERRORS).map((cause) => {
      depth = Math.max(1, Math.min(cause.depth, depth + 1));
      return boundedCause({ ...cause, depth });
    }),
  };
}

/** @param attempt the attempt number from the log */
function boundedLine(line: TaskLogLine, attempt: number, nowMs: number): TaskLogLine {
  const message = cutText(line.message, MAX_LINE_LENGTH);
  const { fields } = line;
  const fits =
    fields.startsWith("{") &&
    message.length + fields.length <= MAX_LINE_LENGTH &&
    jsonFaultOf(fields) === undefined;
  return {
    atMs: Math.abs(line.atMs - nowMs) <= MAX_CLOCK_ERROR_MS ? line.atMs : nowMs,
    attempt,
    level: LEVELS.has(line.level) ? line.level : "info",
    message,
    fields: fits ? fields : "",
  };
}

// Rate-limits the log lines of an external worker's tasks, as a node does for its own.

export class LineGate {
  /** By task. Bounded by the worker's slots, because each is removed when its attempt ends. */
  readonly #allowances = new Map<string, LineAllowance>();

  /** Returns the allowed lines, truncated to their limits. An extra line reports how many were dropped. */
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
