// Fast paths for the messages of an established gRPC stream. grpc-js passes each message through filters,
// promises and a second Node.js stream, which costs about as much as HTTP/2 does. It still opens, authorizes and
// closes the stream, and the bytes on the wire are the same.
//
// This uses private fields of grpc-js. The library is pinned and bundled, and tests check the effect.
import type { ClientHttp2Stream } from "node:http2";
import type { ClientDuplexStream, ServerDuplexStream } from "@grpc/grpc-js";
import type { ServiceBinding } from "../../rpc/transport/caller-identity.js";
import type { WireWriter } from "../../wire/writer.js";

/** A gRPC message starts with a compression flag and its length in 32 bits. */
const PREFIX_BYTES = 5;
const UNCOMPRESSED = 0;
/** `ReadState.NO_DATA` in grpc-js. */
const BETWEEN_MESSAGES = 0;

interface Intercepted {
  readonly nextCall?: Intercepted;
}

interface RetryingCall {
  /** The attempt that the server has responded to. */
  readonly committedCallIndex: number | null;
  readonly underlyingCalls: readonly {
    readonly nextMessageToSend: number;
    readonly call: { readonly child: { readonly http2Stream: ClientHttp2Stream } | null };
  }[];
  getNextBufferIndex(): number;
}

interface ClientCall {
  readonly call: { readonly child: RetryingCall | null };
}

interface ServerCall {
  readonly decoder: { readonly readState: number };
  readonly readQueue: readonly unknown[];
  readonly isReadPending: boolean;
  readonly handler: { deserialize(encoded: Buffer): unknown };
  checkCancelled(): boolean;
  handleDataFrame(data: Buffer): void;
}

type ServerStream = ServerDuplexStream<unknown, unknown>;

/** The call below a stream's interceptors. */
function innermostCall(stream: object): unknown {
  let { call } = stream as { readonly call: Intercepted };
  while (call.nextCall !== undefined) call = call.nextCall;
  return call;
}

/** Writes a client's requests. Nothing else may write to its stream. */
export class DirectWriter<Request> {
  readonly #stream: ClientDuplexStream<Request, unknown>;
  readonly #encode: (request: Request) => WireWriter;
  #http2Stream: ClientHttp2Stream | undefined;

  constructor(
    stream: ClientDuplexStream<Request, unknown>,
    encode: (request: Request) => WireWriter,
  ) {
    this.#stream = stream;
    this.#encode = encode;
  }

  write(request: Request, onWritten?: () => void): void {
    this.#http2Stream ??= this.#drainedHttp2Stream();
    if (this.#http2Stream?.writable !== true) {
      this.#stream.write(request, onWritten);
      return;
    }
    const encoded = this.#encode(request);
    const message = Buffer.allocUnsafe(PREFIX_BYTES + encoded.length);
    message[0] = UNCOMPRESSED;
    message.writeUInt32BE(encoded.length, 1);
    encoded.finishInto(message, PREFIX_BYTES);
    this.#http2Stream.write(message, onWritten);
  }

  /** Undefined while grpc-js may still retry the call, or holds a request that a direct write would overtake. */
  #drainedHttp2Stream(): ClientHttp2Stream | undefined {
    const retrying = (innermostCall(this.#stream) as ClientCall).call.child;
    if (retrying === null || this.#stream.writableLength > 0) return undefined;
    const attempt = retrying.underlyingCalls[retrying.committedCallIndex ?? -1];
    if (attempt?.nextMessageToSend !== retrying.getNextBufferIndex()) return undefined;
    return attempt.call.child?.http2Stream;
  }
}

/**
 * Speeds up the bidirectional streams of a service. Interceptors no longer see every request, so the service must
 * not be rate limited or audited per request.
 */
export function withDirectReads({ definition, implementation }: ServiceBinding): ServiceBinding {
  const handlers = { ...implementation };
  for (const [name, { requestStream, responseStream }] of Object.entries(definition)) {
    if (!requestStream || !responseStream) continue;
    const handler = implementation[name] as (stream: ServerStream) => void;
    handlers[name] = (stream: ServerStream): void => {
      readDirectly(stream);
      handler(stream);
    };
  }
  return { definition, implementation: handlers };
}

function readDirectly(stream: ServerStream): void {
  const call = innermostCall(stream) as ServerCall;
  const readNormally = call.handleDataFrame.bind(call);
  call.handleDataFrame = (data) => {
    const request = awaitsNextMessage(stream, call) ? decodeWhole(call, data) : undefined;
    if (request === undefined) readNormally(data);
    else stream.emit("data", request);
  };
}

/** Whether the handler is reading, and has received everything that arrived earlier. */
function awaitsNextMessage(stream: ServerStream, call: ServerCall): boolean {
  return (
    call.isReadPending &&
    call.decoder.readState === BETWEEN_MESSAGES &&
    call.readQueue.length === 0 &&
    stream.readableLength === 0 &&
    stream.readableFlowing === true &&
    !call.checkCancelled()
  );
}

/** Undefined unless the frame is exactly one valid message. A frame is far below the limit on a message's size. */
function decodeWhole(call: ServerCall, data: Buffer): unknown {
  const length = data.length - PREFIX_BYTES;
  if (length < 0 || data[0] !== UNCOMPRESSED || data.readUInt32BE(1) !== length) return undefined;
  // Decoded fields may refer to these bytes, and would otherwise retain the socket's whole read buffer.
  const encoded = Buffer.allocUnsafe(length);
  data.copy(encoded, 0, PREFIX_BYTES);
  try {
    return call.handler.deserialize(encoded);
  } catch {
    // grpc-js fails in the same way, and reports the error to the sender.
    return undefined;
  }
}
