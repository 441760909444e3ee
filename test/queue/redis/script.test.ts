// Scripts as they are loaded: put together of pieces, within what Lua takes.
import type { Redis } from "ioredis";
import { expect, it } from "vitest";
import { inlineConstants, RedisScript } from "../../../src/queue/redis/script.js";
import { withFreshRedis } from "./fresh-redis.js";

/** Lua takes 200 local variables in a scope: so many must be left for what is added next. */
const ROOM = 40;

let redis: Redis;
withFreshRedis((client) => (redis = client));

/** What a server is sent that does not know the script. */
async function sourceOf(file: string): Promise<string> {
  const sent: string[] = [];
  const server = {
    callBuffer: (command: string, [source]: string[]): Promise<null> => {
      if (command === "EVALSHA") {
        const unknown = new Error("NOSCRIPT No matching script.");
        return Promise.reject(Object.assign(unknown, { name: "ReplyError" }));
      }
      sent.push(source ?? "");
      return Promise.resolve(null);
    },
  };
  await new RedisScript(file).run(server as unknown as Redis, "{tm:test}:", []);
  return sent.join("");
}

it("the script that applies entries has room for more", async () => {
  const source = await sourceOf("apply.lua");
  const more = Array.from({ length: ROOM }, (_, n) => `local more_${n} = ${n}\n`).join("");

  expect(await redis.script("LOAD", more + source)).toMatch(/^[0-9a-f]{40}$/);
});

it("constants stand in place of their names, and fields, texts and comments stay as they are", () => {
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
  expect(() => inlineConstants("local ONE = 1\nlocal ONE = 2")).toThrow("called ONE");
});
