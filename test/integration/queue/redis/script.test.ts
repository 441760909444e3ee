// Tests that scripts are assembled from their parts and stay within Lua's limits.
import type { Redis } from "ioredis";
import { expect, it } from "vitest";
import { inlineConstants, RedisScript } from "../../../../src/queue/redis/script.js";
import { withFreshRedis } from "./fresh-redis.js";

/** Lua allows 200 local variables per scope. This many must stay free for future additions. */
const SPARE_LOCALS = 20;

let redis: Redis;
withFreshRedis((client) => (redis = client));

/** Returns the source that is sent to a server that has not cached the script. */
async function sourceOf(file: string): Promise<string> {
  const sent: string[] = [];
  const server = {
    callBuffer: (command: string, [source]: string[]): Promise<null> => {
      if (command === "EVALSHA") {
        const noScript = new Error("NOSCRIPT No matching script.");
        return Promise.reject(Object.assign(noScript, { name: "ReplyError" }));
      }
      sent.push(source ?? "");
      return Promise.resolve(null);
    },
  };
  await new RedisScript(file).run(server as unknown as Redis, "{tm:test}:", []);
  return sent.join("");
}

it("the apply script has room for more local variables", async () => {
  const source = await sourceOf("apply.lua");
  const extraLocals = Array.from(
    { length: SPARE_LOCALS },
    (_, n) => `local more_${n} = ${n}\n`,
  ).join("");

  expect(await redis.script("LOAD", extraLocals + source)).toMatch(/^[0-9a-f]{40}$/);
});

it("constants are inlined, while field names, strings and comments are unchanged", () => {
  const source = [
    'local ONE, TEXT = 1, "a, b" -- ONE',
    "local KEY = PREFIX .. TEXT",
    "local fields = { ONE = 2, [ONE] = KEY }",
    'return ONE == fields.ONE, "ONE" -- ONE',
  ];
  expect(inlineConstants(source.join("\n")).split("\n")).toEqual([
    " -- ONE",
    'local KEY = PREFIX .. "a, b"',
    "local fields = { ONE = 2, [1] = KEY }",
    'return 1 == fields.ONE, "ONE" -- ONE',
  ]);
  expect(() => inlineConstants("local ONE = 1\nlocal ONE = 2")).toThrow("ONE twice");
});
