// Serves a stream whose messages are independent calls of one unary operation. A message on an open
// stream costs about a third of a unary call.
import { setMaxListeners } from "node:events";
import { type handleBidiStreamingCall, Metadata, status } from "@grpc/grpc-js";
import { QueueError } from "../../../contract/errors.js";
import { type CarrierName, type RpcName, RPCS, SERVICES } from "../../../contract/operations.js";
import {
  type StreamedRequest,
  type StreamedResponse,
  HEARTBEAT_MS,
  MAX_CALLS_IN_FLIGHT,
} from "../../../rpc/transport/call-stream.js";
import { type TransportLogger, problemFrom, statusOf } from "../../../rpc/transport/status.js";
import { contextOf, type UnaryMethod } from "./unary-call.js";

const METHODS = { ...SERVICES.tasks, ...SERVICES.queues };
const CARRIERS = Object.keys(RPCS).filter(
  (name): name is CarrierName => "carries" in RPCS[name as RpcName],
);

/** The path of the unary method that each stream carries, by the stream's path. */
export const CARRIED_PATHS: ReadonlyMap<string, string> = new Map(
  CARRIERS.map((name) => [METHODS[name].path, METHODS[RPCS[name].carries].path]),
);

/** The server's access check sets `rejection` to fail one call and keep the stream. */
export type GatedRequest<Request> = StreamedRequest<Request> & { readonly rejection?: QueueError };

/** The name of the gRPC status that the call would have had on its own. Undefined for a heartbeat. */
export function carriedStatus({ outcome }: StreamedResponse<unknown>): string | undefined {
  if (outcome === undefined) return undefined;
  return status[outcome.$case === "problem" ? statusOf(outcome.value).code : status.OK];
}

export function carrierHandler<Request, Response>(
  method: UnaryMethod<Request, Response>,
  log: TransportLogger,
): handleBidiStreamingCall<GatedRequest<Request>, StreamedResponse<Response>> {
  return (call) => {
    const streamContext = contextOf(call);
    setMaxListeners(0, streamContext.signal);
    let inFlightCount = 0;
    let isHalfClosed = false;

    const run = async ({ request, timeoutMs, rejection }: GatedRequest<Request>) => {
      try {
        if (rejection !== undefined) throw rejection;
        if (request === undefined) {
          throw new QueueError("invalid_field", "request is required", { field: "request" });
        }
        const deadlineMs = timeoutMs === 0 ? Infinity : Date.now() + timeoutMs;
        const value = await method(request, { ...streamContext, deadlineMs });
        return { $case: "response", value } as const;
      } catch (error) {
        if (!(error instanceof QueueError) && !streamContext.signal.aborted) {
          log.error({ err: error, method: call.getPath() }, "a call failed");
        }
        return { $case: "problem", value: problemFrom(error) } as const;
      }
    };
    const onWritten = (): void => {
      inFlightCount -= 1;
      if (inFlightCount === MAX_CALLS_IN_FLIGHT - 1) call.resume();
      if (inFlightCount === 0 && isHalfClosed) call.end();
    };

    call.on("data", (message: GatedRequest<Request>) => {
      inFlightCount += 1;
      if (inFlightCount === MAX_CALLS_IN_FLIGHT) call.pause();
      void run(message).then((outcome) => {
        if (call.writable && !call.cancelled) call.write({ id: message.id, outcome }, onWritten);
      });
    });
    call.on("end", () => {
      isHalfClosed = true;
      if (inFlightCount === 0) call.end();
    });
    call.on("error", (error: unknown) => {
      log.debug({ err: error, method: call.getPath() }, "a stream of calls ended");
    });
    const heartbeat = setInterval(() => {
      if (!call.writable || call.cancelled) clearInterval(heartbeat);
      else if (call.writableLength === 0) call.write({ id: 0, outcome: undefined });
    }, HEARTBEAT_MS).unref();
    // The headers tell the client that its calls may take effect, whatever status follows.
    call.sendMetadata(new Metadata());
  };
}
