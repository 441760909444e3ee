// A node's end of a stream on which both sides speak: it is over once, whoever ends it and however.
import type { ServerDuplexStream } from "@grpc/grpc-js";
import { type EdgeLog, statusFrom } from "../../../rpc/transport/status.js";

export interface StreamListener<Request> {
  /** What it throws ends the stream with its status. */
  received(request: Request): void;
  /** All that was sent is written, and nothing waits in this process. */
  written?(): void;
  /** Called once; nothing can be sent any more. */
  ended(): void;
}

export class TwoWayStream<Request, Response> {
  readonly #call: ServerDuplexStream<Request, Response>;
  readonly #log: EdgeLog;
  #listener: StreamListener<Request> | undefined;
  #isOver = false;
  /** One for all messages: a leader sends thousands a second. */
  readonly #onWritten = (error: unknown): void => {
    if (!this.#isOver && !this.isSending && !error) this.#listener?.written?.();
  };

  constructor(call: ServerDuplexStream<Request, Response>, log: EdgeLog) {
    this.#call = call;
    this.#log = log;
  }

  /** @param whose for the log, such as "a worker's" */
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

  /** The other side does not read as fast as it is written to. */
  get isFull(): boolean {
    return this.#call.writableNeedDrain;
  }

  /**
   * What was sent is not written yet: `written` of the listener follows. gRPC writes a message or two in each turn of
   * the event loop, so whatever is sent now waits for so many turns as there are messages before it.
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

  /** Ends it with status OK, unless it is over. */
  finish(): void {
    if (this.#end()) this.#call.end();
  }

  /** Ends it with the status of an error; nothing where it is over. */
  refuse(error: unknown): void {
    if (this.#end()) this.#call.emit("error", statusFrom(error, this.#log, this.#call.getPath()));
  }

  /** True for the first caller only. */
  #end(): boolean {
    if (this.#isOver) return false;
    this.#isOver = true;
    this.#listener?.ended();
    return true;
  }
}
