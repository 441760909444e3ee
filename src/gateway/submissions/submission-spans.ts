// Traces HTTP submissions. Each traced task gets a span, with a child span for the gRPC call that carried it,
// which other tasks may share.
import { type Span, SpanKind } from "@opentelemetry/api";
import {
  beginSend,
  endSend,
  failSend,
  failSpan,
  type Submit,
} from "../../platform/tracing/send-spans.js";
import { rpcAttributes, spanAttribute, type Tracing } from "../../platform/tracing/tracing.js";
import { isSampled, type TraceCarrier } from "../../platform/tracing/trace-context.js";
import { MeshRejection } from "../../rpc/calls/mesh-rejection.js";
import type { SendBatch } from "../../rpc/calls/submission-batcher.js";
import { contextOf } from "../../platform/tracing/propagation.js";

const SUBMIT_TASKS = "mesh.v1.TaskService/SubmitTasks";

export class SubmissionSpans {
  readonly #tracing: Tracing;

  constructor(tracing: Tracing) {
    this.#tracing = tracing;
  }

  /** Wraps `submit` to create a span for each traced task. */
  wrapSubmit(submit: Submit): Submit {
    return (submission, signal) => {
      const { item, span } = beginSend(this.#tracing, submission);
      const send = (): ReturnType<Submit> => submit(item, signal);
      return span === undefined ? send() : submitInSpan(span, item, send);
    };
  }

  /** Wraps `send` to add a span for the call to the trace of each task that it carries. */
  wrapSend(send: SendBatch): SendBatch {
    return async (items, sender) => {
      const spans: Span[] = [];
      for (const item of items) {
        if (isSampled(item.traceparent)) spans.push(this.#beginCall(item));
      }
      try {
        const response = await send(items, sender);
        for (const span of spans) span.setAttribute(spanAttribute.rpcStatus, "OK").end();
        return response;
      } catch (error) {
        for (const span of spans) failSpan(span, errorTypeOf(error));
        throw error;
      }
    };
  }

  #beginCall(carrier: TraceCarrier): Span {
    const context = contextOf(carrier, "local");
    const options = { kind: SpanKind.CLIENT, attributes: rpcAttributes(SUBMIT_TASKS) };
    return this.#tracing.tracer.startSpan(SUBMIT_TASKS, options, context);
  }
}

async function submitInSpan(
  span: Span,
  item: Parameters<Submit>[0],
  send: () => ReturnType<Submit>,
): ReturnType<Submit> {
  try {
    const response = await send();
    endSend(span, response);
    return response;
  } catch (error) {
    failSend(span, item, errorTypeOf(error));
    throw error;
  }
}

function errorTypeOf(error: unknown): string {
  if (error instanceof MeshRejection) return error.problem.code;
  return error instanceof Error ? error.name : "unknown";
}
