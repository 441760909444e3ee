// W3C Trace Context, as received in requests and carried by tasks through the log. An attempt's span ID is
// derived from data that every node has, so it need not be stored.
import { createHash } from "node:crypto";

const TRACEPARENT = /^00-(?!0{32})([0-9a-f]{32})-(?!0{16})([0-9a-f]{16})-([0-9a-f]{2})$/;
const TRACEPARENT_LENGTH = 55;
const SAMPLED_FLAG = 1;
const SPAN_ID_LENGTH = 16;

/** Identifies a parent span. OpenTelemetry's `SpanContext` satisfies it. */
export interface TraceContext {
  readonly traceId: string;
  readonly spanId: string;
  readonly traceFlags: number;
}

/** The W3C trace headers, as submissions, tasks and attempts carry them. */
export interface TraceCarrier {
  readonly traceparent: string;
  readonly tracestate?: string | undefined;
}

/** Returns undefined unless the text is a valid version 00 traceparent. */
export function parseTraceparent(text: string): TraceContext | undefined {
  const [, traceId, spanId, flags] = TRACEPARENT.exec(text) ?? [];
  if (traceId === undefined || spanId === undefined || flags === undefined) return undefined;
  return { traceId, spanId, traceFlags: Number.parseInt(flags, 16) };
}

export function formatTraceparent({ traceId, spanId, traceFlags }: TraceContext): string {
  return `00-${traceId}-${spanId}-${traceFlags.toString(16).padStart(2, "0")}`;
}

/** Whether a task's trace is sampled. Called for every task, so it returns early for untraced ones. */
export function isSampled(traceparent: string): boolean {
  return (
    traceparent.length === TRACEPARENT_LENGTH &&
    (Number.parseInt(traceparent.slice(-2), 16) & SAMPLED_FLAG) === SAMPLED_FLAG
  );
}

/** The context in which an attempt runs, given its task's `traceparent`. */
export function attemptContext(
  traceparent: string,
  taskId: string,
  fence: number,
): TraceContext | undefined {
  const task = parseTraceparent(traceparent);
  if (task === undefined) return undefined;
  const digest = createHash("sha256").update(`${taskId} ${fence}`).digest("hex");
  return { ...task, spanId: digest.slice(0, SPAN_ID_LENGTH) };
}
