// Creates the `send {queue}` span of a submission, the parent of all later spans of the task. The sampling
// decision is made here, once. An untraced task carries no trace context through the log.
import { ROOT_CONTEXT, type Span, SpanKind, SpanStatusCode } from "@opentelemetry/api";
import type { TaskDefinition } from "../../gen/mesh/v1/task.js";
import type { SubmitTaskRequest, SubmitTaskResponse } from "../../gen/mesh/v1/task_service.js";
import { messagingAttributes, spanAttribute, type Tracing } from "./tracing.js";
import { formatTraceparent } from "./trace-context.js";
import { carrierOf, contextOf } from "./propagation.js";

/** Signals that a caller has aborted. An AbortSignal or a cheaper equivalent. */
export interface CallerSignal extends Pick<AbortSignal, "aborted" | "reason"> {
  /** Reports the delivery stage of the caller's items. */
  onStage?(stage: DeliveryStage): void;
}

/**
 * "connecting": the item is in a call that is looking for a node. "returned": the node that received the item
 * did not process it.
 */
export type DeliveryStage = "waiting" | "connecting" | "sent" | "returned";

/** Submits one task. If the caller aborts first, the task is not sent unless it is already in flight. */
export type Submit = (
  item: SubmitTaskRequest,
  caller?: CallerSignal,
) => Promise<SubmitTaskResponse>;

type SentTask = Pick<TaskDefinition, "id" | "type" | "queue">;

export interface StartedSend {
  /** The submission, with the trace context that its task will carry. */
  readonly item: SubmitTaskRequest;
  /** Undefined if the task is not traced. */
  readonly span: Span | undefined;
}

/** Starts the span under the client's trace context, if it sent one. */
export function beginSend({ tracer }: Tracing, item: SubmitTaskRequest): StartedSend {
  const parent = contextOf(item, "remote");
  const span = tracer.startSpan("send", { kind: SpanKind.PRODUCER }, parent);
  const recorded = span.isRecording() ? span : undefined;
  if (recorded === undefined && parent === ROOT_CONTEXT) return { item, span: undefined };
  // The client's trace is propagated even if it is not recorded.
  return { item: { ...item, ...carrierOf(span.spanContext()) }, span: recorded };
}

/** Ends the span of an accepted submission. */
export function endSend(span: Span, { task, created }: SubmitTaskResponse): void {
  if (task !== undefined) setTaskAttributes(span, task);
  span.setAttribute(spanAttribute.created, created);
  span.end();
}

/** Records a schedule's submission. Returns the task's traceparent, which is empty if it is not traced. */
export function traceScheduledSend({ tracer }: Tracing, task: SentTask): string {
  const span = tracer.startSpan("send", { kind: SpanKind.PRODUCER }, ROOT_CONTEXT);
  if (!span.isRecording()) return "";
  setTaskAttributes(span, task);
  span.end();
  return formatTraceparent(span.spanContext());
}

function setTaskAttributes(span: Span, { id, type, queue }: SentTask): void {
  span.updateName(`send ${queue}`);
  span.setAttributes({
    ...messagingAttributes("send", queue),
    [spanAttribute.messageId]: id,
    [spanAttribute.taskType]: type,
  });
}

/**
 * Ends the span of a submission that was rejected or got no response.
 * @param errorType the error code
 */
export function failSend(span: Span, { queue, type }: SubmitTaskRequest, errorType: string): void {
  span.setAttributes({ ...messagingAttributes("send", queue), [spanAttribute.taskType]: type });
  failSpan(span, errorType);
}

/** Ends a span with an error. `errorType` must have low cardinality. */
export function failSpan(span: Span, errorType: string, message = errorType): void {
  span.setAttribute(spanAttribute.errorType, errorType);
  span.setStatus({ code: SpanStatusCode.ERROR, message });
  span.end();
}
