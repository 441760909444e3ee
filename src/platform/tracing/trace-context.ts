// W3C Trace Context, as requests bring it and tasks carry it through the log, and the id that the span of
// an attempt has: it follows from what every node knows, so that nothing has to be written down for it.
import { createHash } from "node:crypto";

const TRACEPARENT = /^00-(?!0{32})([0-9a-f]{32})-(?!0{16})([0-9a-f]{16})-([0-9a-f]{2})$/;
const LENGTH = 55;
const SAMPLED = 1;
const SPAN_ID_LENGTH = 16;

/** What a span is told of its parent; OpenTelemetry's `SpanContext` is one. */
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

/** Undefined for what is no traceparent of version 00. */
export function parseTraceparent(text: string): TraceContext | undefined {
  const [, traceId, spanId, flags] = TRACEPARENT.exec(text) ?? [];
  if (traceId === undefined || spanId === undefined || flags === undefined) return undefined;
  return { traceId, spanId, traceFlags: Number.parseInt(flags, 16) };
}

export function formatTraceparent({ traceId, spanId, traceFlags }: TraceContext): string {
  return `00-${traceId}-${spanId}-${traceFlags.toString(16).padStart(2, "0")}`;
}

/** Whether spans are recorded in the trace of a task. Asked for every task: the untraced are told at once. */
export function isSampled(traceparent: string): boolean {
  return (
    traceparent.length === LENGTH &&
    (Number.parseInt(traceparent.slice(-2), 16) & SAMPLED) === SAMPLED
  );
}

/** The context in which an attempt runs; `traceparent` is that of its task. */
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
