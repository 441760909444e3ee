import { BinaryWriter } from "@bufbuild/protobuf/wire";
import * as fc from "fast-check";
import { describe, expect, it } from "vitest";
import { TaskDefinition } from "../../../src/gen/mesh/v1/task.js";
import { frameOf } from "../../../src/wire/frame.js";
import { WireReader } from "../../../src/wire/reader.js";
import { WireWriter } from "../../../src/wire/writer.js";

type Writer = BinaryWriter | WireWriter;
type Write = (writer: Writer) => unknown;

const EMPTY = TaskDefinition.decode(new Uint8Array());
const sizes = fc.constantFrom(0, 1, 48, 49, 126, 127, 128, 511, 512, 16_381, 16_384, 40_000);
const integers = fc.oneof(
  fc.maxSafeInteger(),
  fc.tuple(fc.nat(52), fc.nat(1)).map(([bits, less]) => 2 ** bits - less),
);

function writing<T>(values: fc.Arbitrary<T>, write: (writer: Writer, value: T) => unknown) {
  return values.map(
    (value): Write =>
      (writer) =>
        write(writer, value),
  );
}

const { message } = fc.letrec<{ field: Write; message: Write }>((tie) => ({
  field: fc.oneof(
    { maxDepth: 4 },
    writing(fc.tuple(sizes, fc.nat(255)), (w, [size, byte]) => w.bytes(Buffer.alloc(size, byte))),
    writing(fc.tuple(sizes, fc.constantFrom("a", "é", "😀", "\ud800")), (w, [size, text]) =>
      w.string(text.repeat(size)),
    ),
    writing(integers, (w, n) =>
      w
        .int64(n)
        .uint64(Math.abs(n))
        .int32(n | 0)
        .uint32(n >>> 0),
    ),
    writing(fc.float({ noNaN: true }), (w, n) =>
      w
        .float(n)
        .double(n)
        .bool(n > 0),
    ),
    tie("message"),
  ),
  message: writing(fc.array(tie("field")), (writer, fields) => {
    writer.fork();
    for (const write of fields) write(writer);
    writer.join();
  }),
}));

describe("WireWriter", () => {
  it("writes the same bytes as the library, also while other writers are open", async () => {
    await fc.assert(
      fc.property(message, message, (first, second) => {
        const encode = (outer: Writer, inner: Writer): Uint8Array => {
          first(outer);
          second(inner);
          outer.bytes(inner.finish());
          first(inner);
          return outer.bytes(inner.finish()).finish();
        };
        const expected = encode(new BinaryWriter(), new BinaryWriter());
        expect(Buffer.compare(encode(new WireWriter(), new WireWriter()), expected)).toBe(0);
      }),
    );
  });

  it.each([-1, 0.5, Number.NaN, 2 ** 64])("rejects %d as an unsigned integer", (value) => {
    expect(() => new WireWriter().uint32(value)).toThrow(/uint32/);
    expect(() => new WireWriter().uint64(value)).toThrow(/uint64|BigInt/);
  });

  it("returns a message that retains no other memory", () => {
    expect(new WireWriter().string("abc").finish().buffer.byteLength).toBe(4);
  });
});

describe("frameOf", () => {
  const header = (length: number) => Buffer.from([0, 0, length >> 16, length >> 8, length]);

  it.each([0, 1, 300, 100_000])("frames an encoded message of %i bytes in place", (size) => {
    const encoded = new WireWriter().bytes(Buffer.alloc(size, 7)).finishPooled();
    const frame = frameOf(encoded);
    expect(frame.equals(Buffer.concat([header(encoded.length), encoded]))).toBe(true);
    expect(frame.buffer).toBe(encoded.buffer);
    expect(frame.byteOffset).toBe(encoded.byteOffset - 5);
  });

  it("copies any other message, and leaves the bytes before it unchanged", async () => {
    await fc.assert(
      fc.property(fc.uint8Array({ max: 3 }), fc.nat(8), (bytes, start) => {
        const [memory, before] = [Buffer.from(bytes.buffer), [...bytes]];
        const other = memory.subarray(start);
        expect(frameOf(other)).toEqual(Buffer.concat([header(other.length), other]));
        expect([...memory]).toEqual(before);
      }),
      { seed: 1 },
    );
  });
});

describe("WireReader", () => {
  it("reads every safe integer", async () => {
    await fc.assert(
      fc.property(integers, (runAtMs) => {
        const bytes = TaskDefinition.encode({ ...EMPTY, runAtMs }).finish();
        expect(TaskDefinition.decode(bytes).runAtMs).toBe(runAtMs);
      }),
    );
  });

  it("rejects a truncated payload", () => {
    const bytes = new WireWriter().string("x".repeat(600)).finish().subarray(0, -1);
    expect(() => new WireReader(bytes).sharingPayloads().payload()).toThrow("premature EOF");
  });

  it("returns a large payload as a view only on request", () => {
    const data = JSON.stringify("é".repeat(600));
    const bytes = TaskDefinition.encode({ ...EMPTY, data }).finish();
    expect(TaskDefinition.decode(bytes).data).toBe(data);
    const shared = TaskDefinition.decode(new WireReader(bytes).sharingPayloads());
    expect((shared.data as Buffer).buffer).toBe(bytes.buffer);
    expect(TaskDefinition.encode(shared).finish()).toEqual(bytes);
  });

  it("never returns invalid UTF-8 as a view", () => {
    const bytes = new WireWriter().bytes(Buffer.alloc(600, 0xff)).finish();
    const strict = new TextDecoder("utf-8", { fatal: true });
    const reader = new WireReader(bytes, (text) => strict.decode(text)).sharingPayloads();
    expect(() => reader.payload()).toThrow(/not valid/);
  });

  it("copies a bytes field into memory of its own unless it fills most of the message", () => {
    const bytes = new WireWriter().bytes(Buffer.alloc(9_000)).bytes(Buffer.alloc(1_000)).finish();
    const reader = new WireReader(bytes);
    expect(reader.buffer().buffer).toBe(bytes.buffer);
    expect(reader.buffer().buffer.byteLength).toBe(1_000);
  });
});
