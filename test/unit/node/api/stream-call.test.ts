// Tests stream backpressure when the watcher does not read.
import { EventEmitter } from "node:events";
import { Metadata, type ServerDuplexStream, type ServerWritableStream } from "@grpc/grpc-js";
import { describe, expect, test, vi } from "vitest";
import {
  requestResponseHandler,
  streamHandler,
} from "../../../../src/node/api/server/stream-call.js";
import { RecordingLog } from "../../../support/node/api/support.js";

/** The server side of a stream, whose writes complete only when the test calls `completeWrite`. */
class ManualStream extends EventEmitter {
  readonly request = "from 1 on";
  readonly metadata = new Metadata();
  readonly written: number[] = [];
  cancelled = false;
  ended = false;
  #writeCallbacks: (() => void)[] = [];

  getDeadline = (): number => Infinity;
  getPath = (): string => "/a/stream";
  sendMetadata(): void {
    // Not observed.
  }
  write(message: number, callback: () => void): boolean {
    this.written.push(message);
    this.#writeCallbacks.push(callback);
    return true;
  }
  end(): void {
    this.ended = true;
  }
  pause(): void {
    // Messages arrive only when the test emits them.
  }
  completeWrite(): void {
    this.#writeCallbacks.shift()?.();
  }
}

function serve(source: (signal: AbortSignal) => AsyncIterable<number>): ManualStream {
  const stream = new ManualStream();
  const handler = streamHandler<string, number>((_, signal) => source(signal), new RecordingLog());
  handler(stream as unknown as ServerWritableStream<string, number>);
  return stream;
}

describe("a stream", () => {
  test("pulls the next message only after the previous write completes", async () => {
    let produced = 0;
    const stream = serve(async function* () {
      while (produced < 3) yield await Promise.resolve((produced += 1));
    });
    for (const count of [1, 2, 3]) {
      await vi.waitFor(() => expect(stream.written).toHaveLength(count));
      expect(produced).toBe(count);
      stream.completeWrite();
    }
    await vi.waitFor(() => expect(stream.ended).toBe(true));
    expect(stream.written).toEqual([1, 2, 3]);
  });

  test("closes its source when the watcher cancels without reading", async () => {
    let isSourceClosed = false;
    const stream = serve(async function* () {
      try {
        for (;;) yield await Promise.resolve(1);
      } finally {
        isSourceClosed = true;
      }
    });
    await vi.waitFor(() => expect(stream.written).toHaveLength(1));
    stream.emit("cancelled");
    await vi.waitFor(() => expect(isSourceClosed).toBe(true));
    expect(stream.written).toHaveLength(1);
  });

  test("sends no response if the caller cancelled while it was being computed", async () => {
    const stream = new ManualStream();
    const { promise: produced, resolve: respond } = Promise.withResolvers<number>();
    const handler = requestResponseHandler<number, number>(() => produced, new RecordingLog());
    handler(stream as unknown as ServerDuplexStream<number, number>);
    stream.emit("data", 1);
    stream.emit("cancelled");
    respond(2);
    await produced;
    await new Promise((resolve) => setImmediate(resolve));
    expect(stream.written).toEqual([]);
  });
});
