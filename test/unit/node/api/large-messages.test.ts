import { Readable } from "node:stream";
import { expect, test } from "vitest";
import {
  LARGE_MESSAGE_BYTES,
  watchLargeMessages,
} from "../../../../src/node/api/server/large-messages.js";

function framed(bytes: number): Buffer {
  const message = Buffer.alloc(5 + bytes, 0xff);
  message.writeUInt32BE(bytes, 1);
  return message;
}

function watch() {
  const stream = new Readable({ read: () => undefined });
  const sizes: number[] = [];
  watchLargeMessages(stream, (bytes) => sizes.push(bytes));
  return { stream, sizes };
}

test("reports a large message at its first byte, wherever the chunks are split", () => {
  const small = Buffer.concat([framed(3), framed(0), framed(1)]);
  const start = Buffer.concat([small, framed(LARGE_MESSAGE_BYTES).subarray(0, 6)]);

  for (let split = 0; split < start.length; split += 1) {
    const { stream, sizes } = watch();
    stream.emit("data", start.subarray(0, split));
    stream.emit("data", start.subarray(split));
    expect(sizes).toEqual([LARGE_MESSAGE_BYTES]);
  }
});

test("reports nothing for smaller messages, also after a large one", () => {
  const { stream, sizes } = watch();

  for (const bytes of [LARGE_MESSAGE_BYTES - 1, LARGE_MESSAGE_BYTES + 1, 7, 0, 1_000])
    stream.emit("data", framed(bytes));

  expect(sizes).toEqual([LARGE_MESSAGE_BYTES + 1]);
});

test("reads nothing from a stream that the server has not accepted", () => {
  expect(watch().stream.readableFlowing).toBeNull();
});
