// Sends calls of one unary operation as messages on a stream. Streams are short-lived, so that they
// stay within what proxies allow by default: a body of 1 MiB (nginx) and 15 s (Envoy).
import {
  type CallOptions,
  type Client,
  type ClientDuplexStream,
  type ClientUnaryCall,
  Metadata,
  type MethodDefinition,
  type ServiceError,
  status,
  type StatusObject,
} from "@grpc/grpc-js";
import type { Problem } from "../../gen/mesh/v1/task_service.js";
import { setCallActive } from "./call-activity.js";
import { SLOWEST_BYTES_PER_MS } from "./fixed-limits.js";
import { OutageClock } from "./outage-clock.js";
import { statusOf } from "./status.js";

const MAX_STREAM_BYTES = 1_000_000;
const MAX_STREAM_AGE_MS = 5_000;
/** The prefix that gRPC adds to each message. */
const FRAME_BYTES = 5;
/** An idle stream does not keep the process alive, but it costs heartbeats. */
export const IDLE_MS = 2_000;
/** A node runs this many calls of one stream at a time. Further messages stay in the socket. */
export const MAX_CALLS_IN_FLIGHT = 16;
/**
 * A node sends an empty response this often. HTTP/2 pings are not enough, because a proxy acknowledges them
 * even if the node is frozen.
 */
export const HEARTBEAT_MS = 1_000;
const MISSED_HEARTBEATS = 3;
/** The error details of calls on a stream that missed its heartbeats. */
export const SILENT_STREAM = "the node stopped responding";
/**
 * The last part of a call's timeout is reserved for the commit and the response. The call may not spend it
 * waiting to start.
 */
export const RESPONSE_GRACE_MS = 10_000;

/** A unary method of a generated client, bound to it. */
export type UnaryStub<Request, Response> = (
  request: Request,
  metadata: Metadata,
  options: Partial<CallOptions>,
  callback: (error: ServiceError | null, response: Response) => void,
) => Pick<ClientUnaryCall, "cancel">;

export interface StreamedRequest<Request> {
  readonly id: number;
  readonly request: Request | undefined;
  readonly timeoutMs: number;
}

export interface StreamedResponse<Response> {
  readonly id: number;
  readonly outcome:
    | { readonly $case: "response"; readonly value: Response }
    | { readonly $case: "problem"; readonly value: Problem }
    | undefined;
}

type StreamMethod<Request, Response> = Pick<
  MethodDefinition<StreamedRequest<Request>, StreamedResponse<Response>>,
  "path" | "requestSerialize" | "responseDeserialize"
>;
type Settle<Response> = (error: ServiceError | null, response?: Response) => void;

interface StreamLimits {
  /** See `RESPONSE_GRACE_MS`. */
  readonly graceMs: number;
  /** If this many calls are pending, the next one opens another stream. */
  readonly maxCalls: number;
}

export class CallStream<Request, Response> {
  readonly #client: Client;
  readonly #method: StreamMethod<Request, Response>;
  readonly #limits: StreamLimits;
  #stream: OpenStream<Response> | undefined;
  #lastId = 0;
  /** Added to the wait for a heartbeat while the nodes are short of CPU time. */
  slackMs = 0;
  /** Postpones the deadlines of calls. The heartbeats still detect an unresponsive node. */
  outage = OutageClock.FIXED;

  constructor(
    client: Client,
    method: StreamMethod<Request, Response>,
    limits: StreamLimits = { graceMs: RESPONSE_GRACE_MS, maxCalls: Infinity },
  ) {
    this.#client = client;
    this.#limits = limits;
    this.#method = method;
  }

  /** Works like a generated unary method, but has no metadata of its own and needs a deadline. */
  readonly call: UnaryStub<Request, Response> = (request, _metadata, { deadline }, callback) => {
    const remainingMs = Number(deadline) - Date.now();
    const id = (this.#lastId = (this.#lastId % 2 ** 31) + 1);
    const timeoutMs = Math.max(1, Math.round(remainingMs - this.#limits.graceMs));
    const message = this.#method.requestSerialize({ id, request, timeoutMs });
    const stream = this.#streamFor(message.length);
    const stopTimer = this.outage.startTimer(remainingMs, () => {
      stream.abandon(id, status.DEADLINE_EXCEEDED, "Deadline exceeded");
    });
    stream.send(id, message, (error, response) => {
      stopTimer();
      callback(error, response as Response);
    });
    return { cancel: () => stream.abandon(id, status.CANCELLED, "Cancelled on client") };
  };

  /** Closes the stream once its calls have finished. */
  close(): void {
    this.#stream?.retire();
  }

  #streamFor(bytes: number): OpenStream<Response> {
    if (this.#stream?.accepts(bytes, this.#limits.maxCalls) === true) return this.#stream;
    this.close();
    const { path, responseDeserialize } = this.#method;
    const passThrough = (message: Buffer): Buffer => message;
    const call = this.#client.makeBidiStreamRequest(path, passThrough, responseDeserialize);
    return (this.#stream = new OpenStream(call, () => this.slackMs));
  }
}

class OpenStream<Response> {
  readonly #call: ClientDuplexStream<Buffer, StreamedResponse<Response>>;
  readonly #pending = new Map<number, Settle<Response>>();
  readonly #openedAtMs = performance.now();
  readonly #idleTimer = setTimeout(() => this.retire(), IDLE_MS).unref();
  #sentBytes = 0;
  /** Bytes sent since the last time that no call was pending. */
  #pendingBytes = 0;
  #silentMs = 0;
  #isRetired = false;

  constructor(call: ClientDuplexStream<Buffer, StreamedResponse<Response>>, slackMs: () => number) {
    this.#call = call;
    // Counts ticks instead of elapsed time, to exclude stalls of this process.
    const silenceTimer = setInterval(() => this.#checkSilence(slackMs()), HEARTBEAT_MS).unref();
    call.on("status", () => clearInterval(silenceTimer));
    let wasAccepted = false;
    call.on("metadata", () => (wasAccepted = true));
    call.on("data", ({ id, outcome }: StreamedResponse<Response>) => {
      this.#silentMs = 0;
      if (outcome?.$case === "response") this.#settle(id, null, outcome.value);
      else if (outcome !== undefined) this.#settle(id, errorOf(statusOf(outcome.value)));
    });
    call.on("error", (error: ServiceError) => {
      // A rejection of a stream that was already in use says nothing about the calls on it. Neither
      // does a proxy's HTTP status, which may be for the last of them.
      const isFromProxy = error.details.includes("HTTP status code");
      if (isFromProxy) this.#failAll(unavailableError("a proxy ended the stream", error));
      else this.#failAll(wasAccepted ? unavailableError(error.details, error) : error);
    });
    call.on("end", () => {
      // An error that ends the stream is emitted in the same turn, and takes precedence.
      this.#isRetired = true;
      if (this.#pending.size > 0)
        setImmediate(() => this.#failAll(unavailableError("the stream ended")));
    });
  }

  accepts(bytes: number, maxCalls: number): boolean {
    return (
      !this.#isRetired &&
      this.#pending.size < maxCalls &&
      this.#sentBytes + bytes <= MAX_STREAM_BYTES &&
      performance.now() - this.#openedAtMs < MAX_STREAM_AGE_MS
    );
  }

  send(id: number, message: Buffer, settle: Settle<Response>): void {
    this.#pendingBytes = message.length + (this.#pending.size === 0 ? 0 : this.#pendingBytes);
    if (this.#pending.size === 0) setCallActive(this.#call, true);
    this.#pending.set(id, settle);
    this.#sentBytes += FRAME_BYTES + message.length;
    this.#idleTimer.refresh();
    this.#call.write(message);
  }

  /** Stops waiting for a call. The node may be unresponsive, so the stream is not used again. */
  abandon(id: number, code: status, details: string): void {
    if (!this.#pending.has(id)) return;
    this.retire();
    this.#settle(id, errorOf({ code, details, metadata: new Metadata() }));
    if (this.#pending.size === 0) this.#call.cancel();
  }

  /** The node ends a half-closed stream after its last response. */
  retire(): void {
    if (this.#isRetired) return;
    this.#isRetired = true;
    clearTimeout(this.#idleTimer);
    this.#call.end();
  }

  #checkSilence(slackMs: number): void {
    this.#silentMs += HEARTBEAT_MS;
    const uploadMs = this.#pendingBytes / SLOWEST_BYTES_PER_MS;
    if (this.#silentMs <= MISSED_HEARTBEATS * HEARTBEAT_MS + slackMs + uploadMs) return;
    this.#failAll(unavailableError(SILENT_STREAM));
    this.#call.cancel();
  }

  #settle(id: number, error: ServiceError | null, response?: Response): void {
    const settle = this.#pending.get(id);
    this.#pending.delete(id);
    if (this.#pending.size === 0) setCallActive(this.#call, false);
    settle?.(error, response);
  }

  #failAll(error: ServiceError): void {
    this.#isRetired = true;
    clearTimeout(this.#idleTimer);
    for (const id of this.#pending.keys()) this.#settle(id, error);
  }
}

function unavailableError(details: string, cause?: ServiceError): ServiceError {
  return errorOf({ code: status.UNAVAILABLE, details, metadata: new Metadata() }, cause);
}

function errorOf(result: StatusObject, cause?: ServiceError): ServiceError {
  return Object.assign(
    new Error(`${status[result.code]}: ${result.details}`, cause && { cause }),
    result,
  );
}
