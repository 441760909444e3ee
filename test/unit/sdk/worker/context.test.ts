// Live output, blocks and failFast in the test harness.
import { expect, test } from "vitest";
import { fakeContext, runHandler } from "taskmesh/testing";
import type { Handler } from "taskmesh/worker";

test("chunks are recorded once, although the handler is replayed", async () => {
  const context = fakeContext();
  const handler: Handler = async (_, ctx) => {
    ctx.stream("before");
    await ctx.step("generate", () => ctx.stream({ at: new Date(0) }));
    await ctx.sleep("nap", 1_000);
    ctx.stream(undefined);
  };

  await runHandler(handler, null, context);

  expect(context.streamed).toEqual(["before", { at: "1970-01-01T00:00:00.000Z" }, null]);
});

test.each([
  ["too large", "x".repeat(65_535), "at most 65536 bytes"],
  ["not JSON", 1n, "chunk"],
  ["nested too deeply", JSON.parse("[".repeat(101) + "]".repeat(101)), "chunk"],
])("a chunk that is %s is rejected", (_, chunk, message) => {
  expect(() => fakeContext().stream(chunk)).toThrow(message);
});

test.each([NaN, -1, new Date(0)])("a block of %s is rejected", async (delay) => {
  await expect(fakeContext().limits.block("llm", delay as number)).rejects.toThrow("delay");
});

test("a block counts as a call of ctx, so a loop may repeat its step's name", async () => {
  const context = fakeContext();
  const handler: Handler = async (_, ctx) => {
    for (const forMs of [1, 2]) {
      await ctx.limits.block("llm", forMs);
      await ctx.step("call", () => forMs);
    }
  };

  await runHandler(handler, null, context);

  expect(context.blocked).toEqual({ llm: 2 });
});

test("failFast lists only the failed children while others are unfinished", async () => {
  const children = [{}, { status: "dead" }, { status: "running" }] as const;
  const handler: Handler = async (_, ctx) => {
    const finished = await ctx.waitForChildren({ failFast: true });
    const listed = [];
    for await (const { status } of finished.results()) listed.push(status);
    return { ...finished, listed };
  };

  expect(await runHandler(handler, null, fakeContext({ children }))).toEqual({
    ...{ total: 3, completed: 1, dead: 1, cancelled: 0 },
    listed: ["dead"],
  });
});

test("failFast cannot be combined with descendants", async () => {
  const waiting = fakeContext().waitForChildren({ failFast: true, descendants: true });

  await expect(waiting).rejects.toThrow("failFast cannot be combined with descendants");
});
