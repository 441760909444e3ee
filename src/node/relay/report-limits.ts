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
  LogRateLimiter,
  LINES_PER_SECOND,
} from "../../worker/attempts/log-line.js";
import {
  truncateCause,
  truncateText,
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
export function sanitizeReport(report: TaskReport): TaskReport {
  return { ...report, outcome: sanitizeOutcome(report.outcome) };
}

function sanitizeOutcome(outcome: TaskReport["outcome"]): TaskReport["outcome"] {
  switch (outcome?.$case) {
    case undefined: {
      const message = "the worker reported an unknown outcome";
      return { $case: "failure", value: failure("UnusableReport", message, true) };
    }
    case "result": {
      const checked = resultOfJson(outcome.value);
      if (checked.kind !== "failure") return outcome;
      return { $case: "failure", value: checked.failure };
    }
    case "failure":
      return { $case: "failure", value: sanitizeFailure(outcome.value) };
    // The leader validates it.
    case "suspended":
    case "batchFailed":
      return outcome;
    case "handedBack":
    case "lost":
      return { ...outcome, value: truncateText(outcome.value, MAX_ERROR_MESSAGE_LENGTH) };
  }
}

function sanitizeFailure({ error, retryAfterMs, ...rest }: TaskFailure): TaskFailure {
  const { name = "", message = "", stack = "", details } = error ?? {};
  const sanitized = {
    ...rest,
    error: {
      name: truncateText(name || "Error", MAX_ERROR_NAME_LENGTH),
      message: truncateText(message, MAX_ERROR_MESSAGE_LENGTH),
      stack: truncateText(stack, MAX_ERROR_STACK_LENGTH),
      details: details && sanitizeDetails(details),
    },
  };
  if (retryAfterMs === undefined) return sanitized;
  return { ...sanitized, retryAfterMs: Math.min(retryAfterMs, SUBMISSION_LIMITS.attemptMs) };
}

/** A cause is at most one level below the previous one, so readers can rely on its depth. */
function sanitizeDetails({ code, causes }: ErrorDetails): ErrorDetails {
  let depth = 0;
  return {
    code: truncateText(code, MAX_ERROR_NAME_LENGTH),
    causes: causes.slice(0, MAX_WRAPPED_ERRORS).map((cause) => {
      depth = Math.max(1, Math.min(cause.depth, depth + 1));
      return truncateCause({ ...cause, depth });
    }),
  };
}

/** @param attempt the attempt number from the log */
function sanitizeLine(line: TaskLogLine, attempt: number, nowMs: number): TaskLogLine {
  const message = truncateText(line.message, MAX_LINE_LENGTH);
  const { fields } = line;
  const hasValidFields =
    fields.startsWith("{") &&
    message.length + fields.length <= MAX_LINE_LENGTH &&
    jsonFaultOf(fields) === undefined;
  return {
    atMs: Math.abs(line.atMs - nowMs) <= MAX_CLOCK_ERROR_MS ? line.atMs : nowMs,
    attempt,
    level: LEVELS.has(line.level) ? line.level : "info",
    message,
    fields: hasValidFields ? fields : "",
  };
}

// Rate-limits the log lines of an external worker's tasks, as a node does for its own.

export class LineLimiter {
  /** By task. Bounded by the worker's slots, because each is removed when its attempt ends. */
  readonly #limiters = new Map<string, LogRateLimiter>();

  /** Returns the allowed lines, truncated to their limits. An extra line reports how many were dropped. */
  filter({ taskId, fence, lines }: TaskLog, attempt: number): TaskLog {
    const limiter = this.#limiters.get(taskId) ?? new LogRateLimiter();
    this.#limiters.set(taskId, limiter);
    const nowMs = Date.now();
    const allowedLines: TaskLogLine[] = [];
    for (const line of lines) {
      if (!limiter.tryAcquire(nowMs)) continue;
      const dropped = limiter.takeDroppedCount();
      if (dropped > 0) allowedLines.push(droppedLinesNotice(dropped, attempt, nowMs));
      allowedLines.push(sanitizeLine(line, attempt, nowMs));
    }
    return { taskId, fence, lines: allowedLines };
  }

  release(taskId: string): void {
    this.#limiters.delete(taskId);
  }
}

function droppedLinesNotice(count: number, attempt: number, atMs: number): TaskLogLine {
  const message = `${count} lines dropped: a task may write ${LINES_PER_SECOND} per second`;
  return { atMs, attempt, level: "warn", message, fields: "" };
}
