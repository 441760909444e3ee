// The span of a submission, `send {queue}`: everything that becomes of the task hangs below it. Whether a task
// is traced is decided here, once; one that is not carries nothing through the log.
import { ROOT_CONTEXT, type Span, SpanKind, SpanStatusCode } from "@opentelemetry/api";
import type { TaskDefinition } from "../../gen/mesh/v1/task.js";
import type { SubmitTaskRequest, SubmitTaskResponse } from "../../gen/mesh/v1/task_service.js";
import { messagingAttributes, spanAttribute, type Tracing } from "./tracing.js";
import { formatTraceparent } from "./trace-context.js";
import { carrierOf, contextOf } from "./propagation.js";

/** What tells that a caller has given up: an AbortSignal, or what costs less. */
export interface GivenUp extends Pick<AbortSignal, "aborted" | "reason"> {
  /** Reports how far the caller's items have come. */
  reached?(stage: DeliveryStage): void;
}

/** "connecting": in a call that looks for a node. "returned": the node that it was sent to did nothing. */
export type DeliveryStage = "waiting" | "connecting" | "sent" | "returned";

/** Submits one task; not any more once its caller has given up, unless it is under way. */
export type Submit = (item: SubmitTaskRequest, caller?: GivenUp) => Promise<SubmitTaskResponse>;

type SentTask = Pick<TaskDefinition, "id" | "type" | "queue">;

export interface BegunSend {
  /** The submission, with the context that its task is to carry. */
  readonly item: SubmitTaskRequest;
  /** Undefined where the task is not traced. */
  readonly span: Span | undefined;
}

/** Begins below the context that the client gave, where it gave one. */
export function beginSend({ tracer }: Tracing, item: SubmitTaskRequest): BegunSend {
  const parent = contextOf(item, "remote");
  const span = tracer.startSpan("send", { kind: SpanKind.PRODUCER }, parent);
  if (span.isRecording()) {
    return { item: { ...item, ...carrierOf(span.spanContext()) }, span };
  }
  if (parent === ROOT_CONTEXT) return { item, span: undefined };
  // The client's trace goes on, unrecorded.
  return { item: { ...item, ...carrierOf(span.spanContext()) }, span: undefined };
}

/** The mesh has answered: the task is kept. */
export function endSend(span: Span, { task, created }: SubmitTaskResponse): void {
  if (task !== undefined) nameTask(span, task);
  span.setAttribute(spanAttribute.created, created);
  span.end();
}

/** A schedule submits a task; returns its traceparent, which is empty where it is not traced. */
export function sendScheduled({ tracer }: Tracing, task: SentTask): string {
  const span = tracer.startSpan("send", { kind: SpanKind.PRODUCER }, ROOT_CONTEXT);
  if (!span.isRecording()) return "";
  nameTask(span, task);
  span.end();
  return formatTraceparent(span.spanContext());
}

function nameTask(span: Span, { id, type, queue }: SentTask): void {
  span.updateName(`send ${queue}`);
  span.setAttributes({
    ...messagingAttributes("send", queue),
    [spanAttribute.messageId]: id,
    [spanAttribute.taskType]: type,
  });
}

/** The mesh has refused the task, or did not answer. @param errorType the refusal's code */
export function failSend(span: Span, { queue, type }: SubmitTaskRequest, errorType: string): void {
  span.setAttributes({ ...messagingAttributes("send", queue), [spanAttribute.taskType]: type });
  failSpan(span, errorType);
}

/** Ends a span with an error of a kind that there are few of. */
export function failSpan(span: Span, errorType: string, message = errorType): void {
  span.setAttribute(spanAttribute.errorType, errorType);
  span.setStatus({ code: SpanStatusCode.ERROR, message });
  span.end();
}
