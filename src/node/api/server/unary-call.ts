// Serves an async function as a unary gRPC handler. The deadline and cancellation become an AbortSignal, a
// thrown error becomes a status, and each call gets at most one response.
import type { handleUnaryCall, Metadata, ServerUnaryCall } from "@grpc/grpc-js";

import { DEFAULT_CALL_TIMEOUT_MS } from "../../../rpc/transport/fixed-limits.js";
import { type TransportLogger, statusFrom } from "../../../rpc/transport/status.js";

/** Shared, because creating an abort reason per call would capture a stack trace each time. */
const CALL_ENDED = new DOMException("the call has ended", "AbortError");

/** The information about a call that a service method gets in addition to the request. */
export interface CallContext {
  /** Aborted when the caller cancels or the deadline passes. */
  readonly signal: AbortSignal;
  /** Milliseconds since the epoch, or Infinity if the caller set no deadline. */
  readonly deadlineMs: number;
  readonly metadata: Metadata;
  /** The caller's address and port. Absent for calls that the node makes itself. */
  readonly peer?: () => string;
}

/** The time until a call's deadline, or the default timeout if it has none. */
export function timeLeftMs({ deadlineMs }: Pick<CallContext, "deadlineMs">): number {
  return Number.isFinite(deadlineMs) ? deadlineMs - Date.now() : DEFAULT_CALL_TIMEOUT_MS;
}

/** The members common to all kinds of server call. */
export type AnyServerCall = Pick<
  ServerUnaryCall<unknown, unknown>,
  "cancelled" | "metadata" | "getDeadline" | "getPath" | "getPeer"
> & { once(event: "cancelled", listener: () => void): unknown };

export type UnaryMethod<Request, Response> = (
  request: Request,
  context: CallContext,
) => Promise<Response>;

/** Serves `method`; errors are mapped by `statusFrom`. */
export function unaryHandler<Request, Response>(
  method: UnaryMethod<Request, Response>,
  log: TransportLogger,
): handleUnaryCall<Request, Response> {
  return (call, callback) => {
    const context = contextOf(call);
    // Turns a synchronous throw into a rejection.
    const invoke = async (): Promise<Response> => method(call.request, context);
    invoke().then(
      (response) => {
        if (!call.cancelled) callback(null, response);
      },
      (error: unknown) => {
        // The caller has cancelled and gets no response. An aborted operation is not a failure of the node.
        if (call.cancelled)
          log.debug({ err: error, method: call.getPath() }, "a call was abandoned");
        else callback(statusFrom(error, log, call.getPath()));
      },
    );
  };
}

/** The abort signal, deadline and metadata of any server call. */
export function contextOf(call: AnyServerCall): CallContext {
  const controller = new AbortController();
  // Also fires when the deadline passes, and whenever the call finishes.
  call.once("cancelled", () => {
    controller.abort(CALL_ENDED);
  });
  if (call.cancelled) controller.abort(CALL_ENDED);
  const deadline = call.getDeadline();
  return {
    signal: controller.signal,
    deadlineMs: typeof deadline === "number" ? deadline : deadline.getTime(),
    metadata: call.metadata,
    peer: () => call.getPeer(),
  };
}
