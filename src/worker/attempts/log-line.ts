// Builds size-limited `ctx.log` lines that can be sent between threads and nodes.
import { jsonFaultOf } from "../../contract/input/json-text.js";
import type { TaskLog } from "./handler.js";
import { truncateText, jsonIfSmall } from "./outcome.js";

export type LogLevel = keyof TaskLog;

/** Maximum characters in a line's message and fields together. */
export const MAX_LINE_LENGTH = 4_096;
/** Maximum burst of lines per attempt. */
export const MAX_LINE_BURST = 1_000;
/** Sustained limit on lines per second. */
export const LINES_PER_SECOND = 200;

export interface LogLine {
  /** Wall clock, milliseconds since the epoch. */
  readonly atMs: number;
  readonly level: LogLevel;
  readonly message: string;
  /** JSON text of an object. Empty if there are no fields. */
  readonly fieldsJson: string;
}

/**
 * Builds a line within the size limit. Truncates the message, and omits fields that do not fit or are not JSON.
 */
export function logLine(atMs: number, level: LogLevel, message: unknown, fields: unknown): LogLine {
  const text = typeof message === "string" ? message : textOf(message);
  const truncated = truncateText(text, MAX_LINE_LENGTH);
  const json = typeof fields === "object" && fields !== null ? textOf(fields) : "";
  const fits =
    json.startsWith("{") &&
    truncated.length + json.length <= MAX_LINE_LENGTH &&
    jsonFaultOf(json) === undefined;
  return { atMs, level, message: truncated, fieldsJson: fits ? json : "" };
}

/** Runs user code such as toJSON, getters and toString, which may throw. */
function textOf(value: unknown): string {
  try {
    return jsonIfSmall(value) ?? String(value);
  } catch {
    return "";
  }
}

/**
 * A token bucket for a task's log lines, which counts the lines that it drops.
 *
 * Invariant: 0 <= tokens <= `MAX_LINE_BURST`.
 */
export class LogRateLimiter {
  #tokens = MAX_LINE_BURST;
  #refilledAtMs = Number.NEGATIVE_INFINITY;
  #droppedCount = 0;

  /** Whether one more line may be written. */
  tryAcquire(nowMs: number): boolean {
    const elapsedMs = Math.max(0, nowMs - this.#refilledAtMs);
    this.#refilledAtMs = nowMs;
    this.#tokens = Math.min(MAX_LINE_BURST, this.#tokens + (elapsedMs * LINES_PER_SECOND) / 1_000);
    if (this.#tokens < 1) {
      this.#droppedCount += 1;
      return false;
    }
    this.#tokens -= 1;
    return true;
  }

  /** Returns and resets the number of dropped lines. */
  takeDroppedCount(): number {
    const count = this.#droppedCount;
    this.#droppedCount = 0;
    return count;
  }
}
