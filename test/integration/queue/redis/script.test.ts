// Tests that scripts are assembled from their parts and stay within Lua's limits.
import type { Redis } from "ioredis";
import { expect, it } from "vitest";
import { assembleScript, inlineConstants } from "../../../../src/queue/redis/script.js";
import { withFreshRedis } from "./fresh-redis.js";

/** Lua allows 200 local variables per scope. This many must stay free for future additions. */
const SPARE_LOCALS = 45;

let redis: Redis;
withFreshRedis((client) => (redis = client));

it("the apply script has room for more local variables", async () => {
  const source = assembleScript("apply.lua");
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
