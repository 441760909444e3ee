// Reports an undecodable request as the caller's error. By default gRPC returns INTERNAL, as if the node had
// failed. Invalid UTF-8 is rejected too, because protobuf's decoder would replace every invalid byte with
// U+FFFD.
import type { StatusObject, UntypedHandleCall, ServiceDefinition } from "@grpc/grpc-js";
import { QueueError } from "../../../contract/errors.js";
import { MeteredReader, TooManyRecords } from "../../../contract/input/metered-reader.js";
import type { ServedService } from "../../../rpc/transport/caller-identity.js";
import { problemFrom, statusOf } from "../../../rpc/transport/status.js";

/** Calls whose payloads go into the log as the bytes that arrived. */
const SUBMISSIONS: ReadonlySet<string> = new Set([
  "submitTask",
  "submitTasks",
  "streamSubmissions",
]);

/** A placeholder for a request that could not be decoded. */
class Unreadable {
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
export function readable({ definition, implementation }: ServedService): ServedService {
  const served = Object.entries(definition).map(([name, method]) => {
    const handler = implementation[name];
    const decode = strictly(method.requestDeserialize, SUBMISSIONS.has(name));
    if (handler === undefined) return { name, method, handler };
    if (method.requestStream) {
      const requestDeserialize = unlessTooMany(decode);
      return { name, method: { ...method, requestDeserialize }, handler: guardedStream(handler) };
    }
    const requestDeserialize = (encoded: Buffer): unknown => {
      try {
        return decode(encoded);
      } catch (error) {
        return new Unreadable(error instanceof Error ? error.message : "it is malformed");
      }
    };
    return { name, method: { ...method, requestDeserialize }, handler: guarded(handler) };
  });
  return {
    definition: Object.fromEntries(served.map(({ name, method }) => [name, method])),
    implementation: Object.fromEntries(
      served.flatMap(({ name, handler }) => (handler === undefined ? [] : [[name, handler]])),
    ),
  };
}

const utf8 = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

function decodeStrictly(bytes: Uint8Array): string {
  try {
    return utf8.decode(bytes);
  } catch {
    throw new Error("it contains a string that is not valid UTF-8");
  }
}

type Deserialize = (encoded: Buffer) => unknown;

function strictly(deserialize: Deserialize, sharesPayloads: boolean): Deserialize {
  return (encoded) => {
    const reader = new MeteredReader(encoded, decodeStrictly);
    return deserialize((sharesPayloads ? reader.sharingPayloads() : reader) as unknown as Buffer);
  };
}

function unlessTooMany(decode: Deserialize): Deserialize {
  return (encoded) => {
    try {
      return decode(encoded);
    } catch (error) {
      if (error instanceof TooManyRecords) return new Unreadable(error.message);
      throw error;
    }
  };
}

interface StreamCall {
  emit(event: string, ...values: readonly unknown[]): boolean;
}

/** Ends the stream at the first rejected message, and drops later ones. */
function guardedStream(handler: UntypedHandleCall): UntypedHandleCall {
  const inner = handler as unknown as (call: StreamCall, answer?: unknown) => void;
  const serve = (call: StreamCall, answer?: unknown): void => {
    const emit = call.emit.bind(call);
    let isRejected = false;
    call.emit = (event, ...values) => {
      if (event !== "data") return emit(event, ...values);
      if (isRejected) return false;
      const [message] = values;
      if (!(message instanceof Unreadable)) return emit(event, ...values);
      isRejected = true;
      return emit("error", message.status());
    };
    inner(call, answer);
  };
  return serve as UntypedHandleCall;
}

interface SingleRequestCall {
  readonly request: unknown;
  emit(event: "error", status: StatusObject): boolean;
}

type SingleRequestHandler = (
  call: SingleRequestCall,
  answer?: (status: StatusObject) => void,
) => void;

function guarded(handler: UntypedHandleCall): UntypedHandleCall {
  const inner = handler as unknown as SingleRequestHandler;
  const serve: SingleRequestHandler = (call, answer) => {
    const { request } = call;
    if (!(request instanceof Unreadable)) inner(call, answer);
    // A server stream has no callback.
    else if (answer === undefined) call.emit("error", request.status());
    else answer(request.status());
  };
  return serve as UntypedHandleCall;
}

// Limits the message size of one service. The server's own limit is that of its largest service.

/**
 * Rejects requests over `maxBytes` before decoding them. The call ends with INTERNAL, as for any undecodable
 * message.
 */
export function boundedRequests(
  definition: ServiceDefinition,
  maxBytes: number,
): ServiceDefinition {
  return Object.fromEntries(
    Object.entries(definition).map(([name, method]) => [
      name,
      {
        ...method,
        requestDeserialize: (encoded: Buffer): unknown => {
          if (encoded.length > maxBytes) {
            throw new RangeError(
              `the message is ${encoded.length} bytes; the maximum is ${maxBytes}`,
            );
          }
          return method.requestDeserialize(encoded);
        },
      },
    ]),
  );
}
