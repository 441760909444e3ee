// The server side of a bidirectional stream. It closes exactly once, regardless of which side closes it or why.
import type { ServerDuplexStream } from "@grpc/grpc-js";
import { type EdgeLog, statusFrom } from "../../../rpc/transport/status.js";

export interface StreamListener<Request> {
  /** A thrown error ends the stream with its status. */
  received(request: Request): void;
  /** Called when everything sent has been written and nothing is buffered in this process. */
  written?(): void;
  /** Called once; nothing can be sent any more. */
  ended(): void;
}

export class TwoWayStream<Request, Response> {
  readonly #call: ServerDuplexStream<Request, Response>;
  readonly #log: EdgeLog;
  #listener: StreamListener<Request> | undefined;
  #isOver = false;
  /** One shared callback, because a leader sends thousands of messages per second. */
  readonly #onWritten = (error: unknown): void => {
    if (!this.#isOver && !this.isSending && !error) this.#listener?.written?.();
  };

  constructor(call: ServerDuplexStream<Request, Response>, log: EdgeLog) {
    this.#call = call;
    this.#log = log;
  }

  /** @param whose names the peer in log messages, such as "a worker's" */
  listen(whose: string, listener: StreamListener<Request>): void {
    this.#listener = listener;
    this.#call.on("data", (request: Request) => {
      if (this.#isOver) return;
      try {
        listener.received(request);
      } catch (error) {
        this.refuse(error);
      }
    });
    this.#call.on("end", () => this.finish());
    this.#call.on("cancelled", () => void this.#end());
    this.#call.on("error", (error: unknown) => {
      this.#log.debug({ err: error, peer: this.#call.getPeer() }, `${whose} stream ended`);
      this.#end();
    });
  }

  get isOver(): boolean {
    return this.#isOver;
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
    if (!this.#isOver) this.#call.write(response, this.#onWritten);
  }

  /** Reads nothing more until `resume`. */
  pause(): void {
    this.#call.pause();
  }

  resume(): void {
    this.#call.resume();
  }

  /** Ends the stream with status OK, unless it has already ended. */
  finish(): void {
    if (this.#end()) this.#call.end();
  }

  /** Ends the stream with an error's status, unless it has already ended. */
  refuse(error: unknown): void {
    if (this.#end()) this.#call.emit("error", statusFrom(error, this.#log, this.#call.getPath()));
  }

  /** Returns true only on the first call. */
  #end(): boolean {
    if (this.#isOver) return false;
    this.#isOver = true;
    this.#listener?.ended();
    return true;
  }
}
