// Converts between OpenTelemetry contexts and the trace headers of a task. It is separate from
// trace-context.ts, which does not load the OpenTelemetry API.
import { type Context, ROOT_CONTEXT, type SpanContext, trace } from "@opentelemetry/api";
import { TraceState } from "@opentelemetry/core";
import { limitTracestate } from "../../contract/input/tracestate.js";
import { formatTraceparent, parseTraceparent, type TraceCarrier } from "./trace-context.js";

/** The context in which to start child spans, or the root context if traceparent is invalid. */
export function contextOf(
  { traceparent, tracestate }: TraceCarrier,
  origin: "local" | "remote",
): Context {
  const parent = parseTraceparent(traceparent);
  if (parent === undefined) return ROOT_CONTEXT;
  // TraceState would discard an overlong value entirely.
  const state = limitTracestate(tracestate);
  return trace.setSpanContext(ROOT_CONTEXT, {
    ...parent,
    isRemote: origin === "remote",
    ...(state !== undefined && { traceState: new TraceState(state) }),
  });
}

export function carrierOf(span: SpanContext): TraceCarrier {
  return {
    traceparent: formatTraceparent(span),
    tracestate: span.traceState?.serialize() || undefined,
  };
}
