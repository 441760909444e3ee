// Sends calls of one operation on a stream while they are frequent and small, and as unary calls otherwise. Timeouts
// and results are the same either way.
import { BinaryWriter, WireType } from "@bufbuild/protobuf/wire";
import { type Client, type MethodDefinition } from "@grpc/grpc-js";
import { type CarrierName, RPCS, SERVICES, type UnaryName } from "../../contract/operations.js";
import {
  CallStream,
  IDLE_MS,
  MAX_CALLS_IN_FLIGHT,
  type StreamedRequest,
  type UnaryStub,
} from "./call-stream.js";
import { problemOf } from "./status.js";

/** A larger request gains little, and a proxy's rejection of its size must not fail other calls. */
const MAX_STREAMED_BYTES = 65_536;
/** How long calls stay unary after a stream has failed. */
const STREAM_RETRY_MS = 10_000;

const METHODS = { ...SERVICES.tasks, ...SERVICES.queues };
const CARRIERS = [
  "streamTransactions",
  "streamQueries",
  "streamQueueReads",
  "streamTaskReads",
  "streamLogAppends",
] as const satisfies readonly CarrierName[];

/** The senders for one node, by operation. */
export function frequentCallsOf(client: Client): ReadonlyMap<UnaryName, FrequentCalls> {
  return new Map(CARRIERS.map((name) => [RPCS[name].carries, new FrequentCalls(client, name)]));
}

export class FrequentCalls {
  readonly stream: CallStream<Buffer, unknown>;
  readonly #client: Client;
  readonly #method: MethodDefinition<unknown, unknown>;
  #lastCallMs = -Infinity;
  #failedAtMs = -Infinity;

  constructor(client: Client, carrier: CarrierName) {
    this.#client = client;
    this.#method = METHODS[RPCS[carrier].carries] as MethodDefinition<unknown, unknown>;
    this.stream = new CallStream<Buffer, unknown>(
      client,
      { ...METHODS[carrier], requestSerialize: encodeEnvelope },
      // A call that waited behind slow ones would use up its timeout.
      { graceMs: 0, maxCalls: MAX_CALLS_IN_FLIGHT },
    );
  }

  readonly call: UnaryStub<unknown, unknown> = (request, metadata, options, callback) => {
    const { path, requestSerialize, responseDeserialize: decode } = this.#method;
    const encoded = requestSerialize(request);
    const nowMs = performance.now();
    // A stream that carries a single call costs more than a unary call.
    const isFrequent = nowMs - this.#lastCallMs < IDLE_MS;
    this.#lastCallMs = nowMs;
    const hasFailed = nowMs - this.#failedAtMs < STREAM_RETRY_MS;
    if (!isFrequent || hasFailed || encoded.length > MAX_STREAMED_BYTES) {
      const encode = (): Buffer => encoded;
      return this.#client.makeUnaryRequest(
        path,
        encode,
        decode,
        request,
        metadata,
        options,
        callback,
      );
    }
    return this.stream.call(encoded, metadata, options, (error, response) => {
      if (error !== null && problemOf(error) === undefined) this.#failedAtMs = performance.now();
      callback(error, response);
    });
  };
}

/** Wraps a request that is already encoded. Every stream has the fields of `StreamSubmissionsRequest`. */
function encodeEnvelope({ id, request, timeoutMs }: StreamedRequest<Buffer>): Buffer {
  const writer = new BinaryWriter().tag(1, WireType.Varint).uint32(id);
  if (request !== undefined) writer.tag(2, WireType.LengthDelimited).bytes(request);
  return Buffer.from(writer.tag(3, WireType.Varint).uint32(timeoutMs).finish());
}
