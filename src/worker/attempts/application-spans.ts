// Runs attempts and their steps in spans of the application's own OpenTelemetry, if it has one.
import {
  type Attributes,
  type Context,
  type Span,
  SpanKind,
  SpanStatusCode,
  trace,
} from "@opentelemetry/api";
import type { TaskError } from "../../gen/mesh/v1/task.js";
import { activeTrace, applicationTracing } from "../../platform/tracing/application-tracing.js";
import { contextOf } from "../../platform/tracing/propagation.js";
import type { TraceCarrier } from "../../platform/tracing/trace-context.js";
import { messagingAttributes, spanAttribute } from "../../platform/tracing/tracing.js";
import type { TaskAssignment } from "./executor/attempt.js";
import { type AbortReason, AttemptAborted } from "./handler.js";
import { type AttemptResult, failureOf } from "./outcome.js";
import { isLate } from "./start-deadline.js";
import type { StopOrder } from "./stop-order.js";

/** The context key of an attempt's `OpenSpans`. */
const OPEN_SPANS = Symbol("taskmesh open spans");

/** The outcomes have the names that the mesh gives them. */
const OUTCOMES: Readonly<Record<AttemptResult["kind"], string>> = {
  result: "completed",
  failure: "failed",
  suspended: "suspended",
  "handed-back": "handed_back",
};
/** These aborts end the span immediately, because the handler may never return. After others, its result can count. */
const ABORT_OUTCOMES: Readonly<Partial<Record<AbortReason, string>>> = {
  "timed-out": "timed_out",
  "deadline-exceeded": "overdue",
  cancelled: "cancelled",
  stopping: "handed_back",
};

/** Calls `run` in the span `process {queue}`. Its context derives only from the task, never from the caller. */
export function traceAttempt(
  assignment: TaskAssignment,
  stopOrder: StopOrder,
  run: () => Promise<AttemptResult>,
): Promise<AttemptResult> {
  const tracing = applicationTracing();
  // A late task returns to its queue without running.
  if (tracing === undefined || isLate(assignment)) return run();
  const spans = new OpenSpans();
  const parent = contextOf(assignment, "remote").setValue(OPEN_SPANS, spans);
  const options = { kind: SpanKind.CONSUMER, attributes: attributesOf(assignment) };
  const span = spans.start(() =>
    tracing.tracer.startSpan(`process ${assignment.queue}`, options, parent),
  );
  if (span === undefined) return run();
  const end = (outcome: string, error: TaskError | undefined): void => {
    spans.end(span, error, { [spanAttribute.outcome]: outcome });
    spans.endAll();
  };
  stopOrder.onRequested((reason) => {
    const outcome = ABORT_OUTCOMES[reason];
    const error = reason === "stopping" ? undefined : failureOf(new AttemptAborted(reason)).error;
    if (outcome !== undefined) end(outcome, error);
  });
  return tracing.contexts.with(trace.setSpan(parent, span), async () => {
    const result = await run();
    end(OUTCOMES[result.kind], result.kind === "failure" ? result.failure.error : undefined);
    return result;
  });
}

/** Calls `run` in the span `step {name}`, if the attempt has a span. Returns the same promise. */
export function traceStep<Value>(name: string, run: () => Promise<Value>): Promise<Value> {
  const tracing = applicationTracing();
  const parent = tracing?.contexts.active();
  const spans = openSpansOf(parent);
  if (tracing === undefined || parent === undefined || spans === undefined) return run();
  const span = spans.start(() => tracing.tracer.startSpan(`step ${name}`, {}, parent));
  if (span === undefined) return run();
  const result = tracing.contexts.with(trace.setSpan(parent, span), run);
  result.then(
    () => spans.end(span),
    // A step that snoozes its task is aborted.
    (error: unknown) =>
      spans.end(span, error instanceof AttemptAborted ? undefined : failureOf(error).error),
  );
  return result;
}

/** The trace context for a child task. Undefined if the attempt has no span. */
export function childTrace(): TraceCarrier | undefined {
  const tracing = applicationTracing();
  if (tracing?.recordsSpans !== true) return undefined;
  return openSpansOf(tracing.contexts.active()) && activeTrace();
}

function openSpansOf(context: Context | undefined): OpenSpans | undefined {
  return context?.getValue(OPEN_SPANS) as OpenSpans | undefined;
}

function attributesOf({ queue, taskId, type, attempt, fence }: TaskAssignment): Attributes {
  return {
    ...messagingAttributes("process", queue),
    [spanAttribute.messageId]: taskId,
    [spanAttribute.taskType]: type,
    [spanAttribute.attempt]: attempt,
    [spanAttribute.fence]: fence,
  };
}

/** The unfinished spans of an attempt. A span is exported only if it ends, and a step may never return. */
class OpenSpans {
  readonly #spans = new Set<Span>();

  start(startSpan: () => Span): Span | undefined {
    const span = isolated(startSpan);
    if (span !== undefined) this.#spans.add(span);
    return span;
  }

  /** Only the first call for a span has an effect. */
  end(span: Span, error?: TaskError, attributes: Attributes = {}): void {
    if (!this.#spans.delete(span)) return;
    isolated(() => {
      span.setAttributes(attributes);
      if (error !== undefined) {
        const { name, message, stack } = error;
        span.setAttribute(spanAttribute.errorType, name);
        span.setStatus({ code: SpanStatusCode.ERROR, message });
        span.recordException({ name, message, stack });
      }
      span.end();
    });
  }

  endAll(): void {
    for (const span of this.#spans) this.end(span);
  }
}

/** The errors of a sampler or span processor must not count as the handler's. */
function isolated<Value>(code: () => Value): Value | undefined {
  try {
    return code();
  } catch {
    return undefined;
  }
}
