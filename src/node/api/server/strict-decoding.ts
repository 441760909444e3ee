// Reports an undecodable request as the caller's error. By default gRPC returns INTERNAL, as if the node had
// failed. Invalid UTF-8 is rejected too, because protobuf's decoder would replace every invalid byte with
// U+FFFD.
import type { StatusObject, UntypedHandleCall, ServiceDefinition } from "@grpc/grpc-js";
import { QueueError } from "../../../contract/errors.js";
import { MeteredReader, TooManyRecords } from "../../../contract/input/metered-reader.js";
import type { ServiceBinding } from "../../../rpc/transport/caller-identity.js";
import { problemFrom, statusOf } from "../../../rpc/transport/status.js";

/** Calls whose payloads go into the log as the bytes that arrived. */
const SUBMISSION_METHODS: ReadonlySet<string> = new Set([
  "submitTask",
  "submitTasks",
  "streamSubmissions",
  "transact",
  "streamTransactions",
]);

/** A placeholder for a request that could not be decoded. */
class UndecodableRequest {
  constructor(readonly reason: string) {}

  status(): StatusObject {
    const message = `the request cannot be read: ${this.reason}`;
    return statusOf(problemFrom(new QueueError("invalid_field", message)));
  }
}

/**
 * Wraps a service so that an undecodable single request gets INVALID_ARGUMENT. A request stream ends with
 * gRPC's usual INTERNAL and no reason, unless the message needs too much memory: its sender must learn the
 * limit.
 */
export function withStrictDecoding({ definition, implementation }: ServiceBinding): ServiceBinding {
  const methods = { ...definition };
  const handlers = { ...implementation };
  for (const [name, method] of Object.entries(definition)) {
    const handler = implementation[name];
    if (handler === undefined) continue;
    const guard = method.requestStream ? guardStreamHandler : guardSingleRequestHandler;
    const requestDeserialize = strictDeserializer(method, SUBMISSION_METHODS.has(name));
    methods[name] = { ...method, requestDeserialize };
    handlers[name] = guard(handler);
  }
  return { definition: methods, implementation: handlers };
}

const utf8 = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

function decodeStrictly(bytes: Uint8Array): string {
  try {
    return utf8.decode(bytes);
  } catch {
    throw new Error("it contains a string that is not valid UTF-8");
  }
}

function strictDeserializer(
  { requestDeserialize: deserialize, requestStream }: ServiceDefinition[string],
  sharesPayloads: boolean,
): (encoded: Buffer) => unknown {
  return (encoded): unknown => {
    try {
      const reader = new MeteredReader(encoded, decodeStrictly);
      return deserialize((sharesPayloads ? reader.sharingPayloads() : reader) as unknown as Buffer);
    } catch (error) {
      if (requestStream && !(error instanceof TooManyRecords)) throw error;
      return new UndecodableRequest(error instanceof Error ? error.message : "it is malformed");
    }
  };
}

interface StreamCall {
  emit(event: string, ...values: readonly unknown[]): boolean;
}

/** Ends the stream at the first rejected message, and drops later ones. */
function guardStreamHandler(handler: UntypedHandleCall): UntypedHandleCall {
  const inner = handler as unknown as (call: StreamCall, callback?: unknown) => void;
  const serve = (call: StreamCall, callback?: unknown): void => {
    const emit = call.emit.bind(call);
    let isRejected = false;
    call.emit = (event, ...values) => {
      if (event !== "data") return emit(event, ...values);
      if (isRejected) return false;
      const [message] = values;
      if (!(message instanceof UndecodableRequest)) return emit(event, ...values);
      isRejected = true;
      return emit("error", message.status());
    };
    inner(call, callback);
  };
  return serve as UntypedHandleCall;
}

interface SingleRequestCall {
  readonly request: unknown;
  emit(event: "error", status: StatusObject): boolean;
}

type SingleRequestHandler = (
  call: SingleRequestCall,
  callback?: (status: StatusObject) => void,
) => void;

function guardSingleRequestHandler(handler: UntypedHandleCall): UntypedHandleCall {
  const inner = handler as unknown as SingleRequestHandler;
  const serve: SingleRequestHandler = (call, callback) => {
    const { request } = call;
    if (!(request instanceof UndecodableRequest)) inner(call, callback);
    // A server stream has no callback.
    else if (callback === undefined) call.emit("error", request.status());
    else callback(request.status());
  };
  return serve as UntypedHandleCall;
}

// Limits the message size of one service. The server's own limit is that of its largest service.

/**
 * Rejects requests over `maxBytes` before decoding them. The call ends with INTERNAL, as for any undecodable
 * message.
 */
export function limitRequestSize(
  definition: ServiceDefinition,
  maxBytes: number,
): ServiceDefinition {
  const limited = { ...definition };
  for (const [name, method] of Object.entries(definition)) {
    const requestDeserialize = (encoded: Buffer): unknown => {
      if (encoded.length <= maxBytes) return method.requestDeserialize(encoded);
      throw new RangeError(`the message is ${encoded.length} bytes; the maximum is ${maxBytes}`);
    };
    limited[name] = { ...method, requestDeserialize };
  }
  return limited;
}
