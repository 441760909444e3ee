// Puts the user's handlers into the trace of their task, wherever they run: spans that they start nest below
// the attempt's, and calls that they make through instrumented clients carry it on.
import { context, type Span, SpanStatusCode, trace } from "@opentelemetry/api";
import { spanAttribute, type TracingSubject } from "./tracing.js";
import { attemptContext, formatTraceparent } from "./trace-context.js";
import { registerSdk } from "./sdk.js";
import { contextOf } from "./propagation.js";

/** What is to be known of an attempt. */
export interface TracedAttempt {
  readonly taskId: string;
  readonly fence: number;
  readonly type: string;
  readonly attempt: number;
  /** Of its task; empty where that is not traced. */
  readonly traceparent: string;
  readonly tracestate?: string | undefined;
}

export interface HandlerSpans {
  /** Runs a handler within the span of its own, if its task is traced; what it returns or throws comes out. */
  readonly around: (attempt: TracedAttempt, run: () => unknown) => unknown;
  /** Sends what has not been sent, now. */
  readonly flush: () => void;
  /** The same for the last time, for up to a second. */
  readonly close: () => Promise<void>;
}

/**
 * For the thread or process that runs the user's code. To be called once that code is loaded: an SDK that it
 * has set up itself is left alone, and used.
 */
export async function openHandlerSpans(subject: TracingSubject): Promise<HandlerSpans> {
  const sending = await registerSdk(subject);
  const tracer = trace.getTracer("taskmesh");
  const around = (attempt: TracedAttempt, run: () => unknown): unknown => {
    if (attempt.traceparent === "") return run();
    const parent = attemptContext(attempt.traceparent, attempt.taskId, attempt.fence);
    if (parent === undefined) return run();
    const outer = contextOf(
      { traceparent: formatTraceparent(parent), tracestate: attempt.tracestate },
      "remote",
    );
    const attributes = {
      [spanAttribute.taskType]: attempt.type,
      [spanAttribute.attempt]: attempt.attempt,
      [spanAttribute.fence]: attempt.fence,
      [spanAttribute.nodeId]: subject.instance,
    };
    const span = tracer.startSpan(`handle ${attempt.type}`, { attributes }, outer);
    return context.with(trace.setSpan(outer, span), () => ended(span, run));
  };
  return { around, ...sending };
}

async function ended(span: Span, run: () => unknown): Promise<unknown> {
  try {
    return await run();
  } catch (error) {
    // What was thrown stands in the span of the attempt, in bounds.
    span.setStatus({ code: SpanStatusCode.ERROR });
    throw error;
  } finally {
    span.end();
  }
}
