// Tests the MessagePack reader and writer against Redis's cmsgpack.
import type { Redis } from "ioredis";
import { expect, it } from "vitest";
import {
  MalformedPacked,
  PackedWriter,
  readPacked,
  readPackedSequence,
} from "../../../../src/queue/redis/records/message-pack.js";
import { withFreshRedis } from "./fresh-redis.js";

let redis: Redis;
withFreshRedis((client) => (redis = client));

it("values survive a round trip through cmsgpack at every width", async () => {
  const magnitudes = [1, 200, 40_000, 2 ** 31, 2 ** 32, Number.MAX_SAFE_INTEGER, 0.5, 0.1];
  const numbers = [0, ...magnitudes.flatMap((magnitude) => [magnitude, -magnitude])];
  // 0xff is never valid in UTF-8.
  const strings = [0, 31, 32, 256, 65_536].map((length) => Buffer.alloc(length, 0xff));
  const writer = new PackedWriter().array(numbers.length);
  for (const number of numbers) writer.number(number);
  writer.array(strings.length);
  for (const string of strings) writer.string(string);
  writer.array(0).boolean(true).text("é");

  const script = "return cmsgpack.pack(cmsgpack.unpack(ARGV[1]))";
  const reply = (await redis.callBuffer("EVAL", script, 0, writer.finish())) as Buffer;

  expect(readPackedSequence(reply)).toEqual([numbers, strings, [], true, Buffer.from("é")]);
});

it.each([
  ["a truncated number", "cd01"],
  ["a truncated string", "a261"],
  ["a truncated array", "9201"],
  ["an array longer than the input", "dd01ffffff"],
  ["a map", "81a16101"],
  ["an extension type", "d40100"],
  ["an unused tag", "c1"],
])("%s is rejected", (_, hex) => {
  const bytes = Buffer.from(hex, "hex");

  expect(() => readPacked(bytes)).toThrow(MalformedPacked);
  expect(() => readPackedSequence(bytes)).toThrow(MalformedPacked);
});
