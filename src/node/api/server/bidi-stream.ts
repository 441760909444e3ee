// The server side of a bidirectional stream. It closes exactly once, regardless of which side closes it or why.
import type { ServerDuplexStream } from "@grpc/grpc-js";
import { type TransportLogger, statusFrom } from "../../../rpc/transport/status.js";

export interface StreamListener<Request> {
  /** A thrown error ends the stream with its status. */
  onMessage(request: Request): void;
  /** Called when everything sent has been written and nothing is buffered in this process. */
  onWritten?(): void;
  /** Called once, after which nothing can be sent. */
  onClose(): void;
}

export class BidiStream<Request, Response> {
  readonly #call: ServerDuplexStream<Request, Response>;
  readonly #log: TransportLogger;
  #listener: StreamListener<Request> | undefined;
  #isClosed = false;
  /** One shared callback, because a leader sends thousands of messages per second. */
  readonly #onWritten = (error: unknown): void => {
    if (!this.#isClosed && !this.isSending && !error) this.#listener?.onWritten?.();
  };

  constructor(call: ServerDuplexStream<Request, Response>, log: TransportLogger) {
    this.#call = call;
    this.#log = log;
  }

  /** @param peerLabel names the peer in log messages, such as "a worker's" */
  listen(peerLabel: string, listener: StreamListener<Request>): void {
    this.#listener = listener;
    this.#call.on("data", (request: Request) => {
      if (this.#isClosed) return;
      try {
        listener.onMessage(request);
      } catch (error) {
        this.reject(error);
      }
    });
    this.#call.on("end", () => this.finish());
    this.#call.on("cancelled", () => void this.#markClosed());
    this.#call.on("error", (error: unknown) => {
      this.#log.debug({ err: error, peer: this.#call.getPeer() }, `${peerLabel} stream ended`);
      this.#markClosed();
    });
  }

  get isClosed(): boolean {
    return this.#isClosed;
  }

  /** Whether the peer is reading more slowly than this side writes. */
  get isFull(): boolean {
    return this.#call.writableNeedDrain;
  }

  /**
   * Whether writes are pending. The listener's `written` follows. gRPC writes only one or two messages per
   * event loop turn, so a new message waits about one turn for each message ahead of it.
   */
  get isSending(): boolean {
    return this.#call.writableLength > 0;
  }

  send(response: Response): void {
    if (!this.#isClosed) this.#call.write(response, this.#onWritten);
  }

  /** The method's serializer must pass encoded messages through. */
  sendEncoded(message: Buffer, onWritten: () => void): void {
    if (this.#isClosed) return;
    this.#call.write(message as Response, (error: unknown) => {
      this.#onWritten(error);
      onWritten();
    });
  }

  /** Ends the stream with status OK, unless it has already ended. */
  finish(): void {
    if (this.#markClosed()) this.#call.end();
  }

  /** Ends the stream with an error's status, unless it has already ended. */
  reject(error: unknown): void {
    if (this.#markClosed())
      this.#call.emit("error", statusFrom(error, this.#log, this.#call.getPath()));
  }

  /** Returns true only on the first call. */
  #markClosed(): boolean {
    if (this.#isClosed) return false;
    this.#isClosed = true;
    this.#listener?.onClose();
    return true;
  }
}
