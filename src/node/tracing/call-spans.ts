// Creates spans for gRPC submissions: one per call, with a child per task, as the gateway does for HTTP. The
// trace context comes from the metadata, unless a task has its own.
import { ROOT_CONTEXT, type Span, SpanKind } from "@opentelemetry/api";
import { isMeshCaller } from "../../rpc/transport/caller-identity.js";
import type { TracedSubmissions, SubmitOne, SubmitMany } from "../api/handlers.js";
import type { CallContext } from "../api/server/unary-call.js";
import type { SubmitTaskRequest } from "../../gen/mesh/v1/task_service.js";
import { QueueError } from "../../contract/errors.js";
import { beginSend, endSend, failSend, failSpan } from "../../platform/tracing/send-spans.js";
import { rpcAttributes, spanAttribute, type Tracing } from "../../platform/tracing/tracing.js";
import type { TraceCarrier } from "../../platform/tracing/trace-context.js";
import { carrierOf, contextOf } from "../../platform/tracing/propagation.js";

const SERVICE = "mesh.v1.TaskService";

export class CallSpans implements TracedSubmissions {
  readonly #tracing: Tracing;

  constructor(tracing: Tracing) {
    this.#tracing = tracing;
  }

  /** Wraps the single-task submit method with spans for direct client calls. */
  submitOne(submit: SubmitOne): SubmitOne {
    return (request, context) =>
      this.#withSpan("SubmitTask", context, async (carrier) => {
        const { item, span } = beginSend(this.#tracing, withTrace(request, carrier));
        if (span === undefined) return submit(item, context);
        try {
          const response = await submit(item, context);
          endSend(span, response);
          return response;
        } catch (error) {
          failSend(span, item, errorTypeOf(error));
          throw error;
        }
      }) ?? submit(request, context);
  }

  /** Wraps the batch submit method with spans for direct client calls. */
  submitMany(submit: SubmitMany): SubmitMany {
    return (request, context) =>
      this.#withSpan("SubmitTasks", context, async (carrier) => {
        const sends = request.items.map((item) =>
          beginSend(this.#tracing, withTrace(item, carrier)),
        );
        const items = sends.map(({ item }) => item);
        const fail = (error: unknown): never => {
          for (const { item, span } of sends) if (span) failSend(span, item, errorTypeOf(error));
          throw error;
        };
        // The spans need the full tasks.
        const response = await submit({ ...request, items, brief: false }, context).catch(fail);
        for (const [index, { item, span }] of sends.entries()) {
          const outcome = response.results[index]?.outcome;
          if (span === undefined) continue;
          if (outcome?.$case === "submitted") endSend(span, outcome.value);
          else failSend(span, item, outcome?.$case === "refused" ? outcome.value.code : "unknown");
        }
        return response;
      }) ?? submit(request, context);
  }

  /**
   * Runs a call in its own span. Returns undefined without running it if the call is not traced, or comes from
   * a gateway or node that has already created the spans.
   *
   * @param call receives the span's context
   */
  #withSpan<Response>(
    method: string,
    { metadata }: CallContext,
    call: (carrier: TraceCarrier) => Promise<Response>,
  ): Promise<Response> | undefined {
    if (isMeshCaller(metadata)) return undefined;
    const [traceparentHeader] = metadata.get("traceparent");
    const tracestate = metadata.get("tracestate").join(",");
    const parentContext = contextOf(
      { traceparent: String(traceparentHeader ?? ""), tracestate },
      "remote",
    );
    const name = `${SERVICE}/${method}`;
    const options = { kind: SpanKind.SERVER, attributes: rpcAttributes(name) };
    const span = this.#tracing.tracer.startSpan(name, options, parentContext);
    if (!span.isRecording() && parentContext === ROOT_CONTEXT) return undefined;
    return endSpanAfter(span, call(carrierOf(span.spanContext())));
  }
}

async function endSpanAfter<Response>(span: Span, pending: Promise<Response>): Promise<Response> {
  try {
    const response = await pending;
    span.setAttribute(spanAttribute.rpcStatus, "OK").end();
    return response;
  } catch (error) {
    failSpan(span, errorTypeOf(error));
    throw error;
  }
}

function withTrace(item: SubmitTaskRequest, carrier: TraceCarrier): SubmitTaskRequest {
  return item.traceparent === "" ? { ...item, ...carrier } : item;
}

function errorTypeOf(error: unknown): string {
  if (error instanceof QueueError) return error.code;
  return error instanceof Error ? error.name : "unknown";
}
