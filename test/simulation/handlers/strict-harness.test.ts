// `runHandler` rejects a program that breaks a rule of workflows, so that a user's first unit test finds it.
import { setImmediate } from "node:timers/promises";
import { expect, test, vi } from "vitest";
import {
  ChildFailedError,
  fakeContext,
  type HandlerContext,
  NonRetryableError,
  runHandler,
  TaskStoppedError,
  workflow,
} from "../../../src/sdk/worker/index.js";

const DAY_MS = 86_400_000;
type Program = (ctx: HandlerContext, runs: number) => unknown;
/** Work that is not a call of `ctx`. */
const io = (): Promise<number> => setImmediate(1);
const one = (): number => 1;
const byItself = { key: (item: number) => item };

class Unregistered extends Error {}

test.each<[string, Program, string]>([
  [
    "repeats a name after other work",
    async (ctx) => [await io(), await ctx.step("a", one), await ctx.step("a", one)],
    "ctx.each",
  ],
  [
    "overlaps calls after other work",
    (ctx) => io().then(() => Promise.all([ctx.step("a", one), ctx.sleep("b", DAY_MS)])),
    "are open together",
  ],
  [
    "repeats a name in overlapping nested steps",
    (ctx) => ctx.step("a", () => Promise.all([ctx.step("b", one), ctx.step("b", one)])),
    "overlap inside a step",
  ],
  [
    "declares nothing after an undo",
    async (ctx) => [await ctx.step("a", one, { undo: one }), await ctx.step("b", one)],
    'undo: "none" or final: true',
  ],
  [
    "invokes without a declaration after an undo",
    async (ctx) => [await ctx.step("a", one, { undo: one }), await ctx.invoke("b")],
    'undo: "none" or final: true',
  ],
  [
    "names a step after something that changes",
    (ctx, runs) => ctx.step(`run ${Math.min(runs, 2)}`, one),
    'reached step "run 2" instead of step "run 1"',
  ],
  [
    "returns early in a replay",
    (ctx, runs) => runs === 1 && ctx.step("a", one),
    'reached a return instead of step "a"',
  ],
  [
    "sleeps until a time by the clock",
    (ctx) => ctx.sleep("until", (Date.UTC(2030, 0) - Date.now()) % (365 * DAY_MS)),
    "ctx.sleepUntil",
  ],
  [
    "submits changing data without a key",
    async (ctx, runs) => [await ctx.submit("child", runs), await ctx.step("a", one)],
    "give each child a key",
  ],
  ["returns a result that cannot be stored", (ctx) => ctx.step("a", () => 1n), "cannot be stored"],
  [
    "branches on an unregistered class",
    (ctx) =>
      ctx
        .step("a", () => Promise.reject(new Unregistered()))
        .catch((error: unknown) => ctx.step(error instanceof Unregistered ? "b" : "c", one)),
    "registerErrors",
  ],
  [
    "leaves a final step failed after an undo",
    async (ctx) => [
      await ctx.step("a", one, { undo: one }),
      await ctx.step("b", () => Promise.reject(new Error("no")), { final: true }),
    ],
    "is final and has failed",
  ],
])("stops a handler that %s", async (_, program, remedy) => {
  let runs = 0;

  const running = runHandler((_task, ctx) => program(ctx, (runs += 1)), null);

  await expect(running).rejects.toBeInstanceOf(TaskStoppedError);
  await expect(running).rejects.toThrow(remedy);
});

test.each<[Program, string]>([
  [(ctx) => ctx.step("", one), "name must be a string"],
  [(ctx) => ctx.step("a", one, { undo: "nothing" as never }), 'undo must be a function or "none"'],
  [(ctx) => ctx.step("a", one, { undo: one, final: true }), "remove undo"],
  [(ctx) => ctx.step("a", one, { retries: 1 } as never), "options must be"],
  [(ctx) => ctx.step("a", () => ctx.step("b", one, { final: true })), "a nested step cannot"],
  [(ctx) => ctx.step("a", () => ctx.sleep("b", 1)), 'cannot be called inside step "a"'],
  [(ctx) => ctx.invoke("a", null, { undo: one, uniqueKey: "k" }), "use key instead"],
  [(ctx) => ctx.sleepUntil("a", new Date(NaN)), "must be a valid Date"],
  [(ctx) => ctx.each("a", [1], {} as never, one), "key must be a function"],
  [
    (ctx) => ctx.each("a", [1, 1], byItself, () => ctx.step("b", one)),
    'two items have the key "1"',
  ],
  [(ctx) => ctx.each("a", [1.5], byItself, one), "must be an integer"],
  [(ctx) => ctx.each("a", [1], { ...byItself, concurrency: 0 }, one), "concurrency must be"],
  [(ctx) => ctx.patched("a"), "wrapped in workflow()"],
])("rejects invalid arguments (%#)", async (program, message) => {
  const context = fakeContext();

  const running = runHandler((_, ctx) => program(ctx, 1), null, context);

  await expect(running).rejects.toBeInstanceOf(NonRetryableError);
  await expect(running).rejects.toThrow(message);
  expect(context.steps).toEqual({});
});

test("replays after every step, but calls each function and records each output once", async () => {
  const [context, work, onRun] = [fakeContext(), vi.fn(one), vi.fn()];

  await runHandler(
    async (_, ctx) => {
      onRun();
      await ctx.each("rows", [1, 2], byItself, async (row) => {
        ctx.log.info(`row ${row}`);
        await ctx.step("send", work);
        ctx.progress(row * 50);
        await ctx.submit("child", row, { key: `${row}`, priority: 1 });
      });
    },
    null,
    context,
  );

  expect([onRun.mock.calls.length, work.mock.calls.length]).toEqual([3, 2]);
  expect(context).toMatchObject({
    steps: { "rows/1/send": 1, "rows/2/send": 1 },
    lines: [{ message: "row 1" }, { message: "row 2" }],
    progressed: [50, 100],
    submitted: [1, 2].map((row) => ({ data: row, options: { key: `${row}`, priority: 1 } })),
  });
});

test("moves ctx.now forward with each sleep", async () => {
  const days = await runHandler(async (_, ctx) => {
    const start = await ctx.now();
    await ctx.sleepUntil("week", new Date(start.getTime() + 7 * DAY_MS));
    return Math.round(((await ctx.now()).getTime() - start.getTime()) / DAY_MS);
  }, null);

  expect(days).toBe(7);
});

test("runs the undos of a final failure in reverse, and a second call retries the task", async () => {
  const [undo, book] = [vi.fn(), vi.fn(() => "seat")];
  const context = fakeContext({
    children: [{ result: 7 }, { status: "dead" }],
    steps: { charge: "given" },
  });
  let isShipped = true;
  const order = workflow(async (_, ctx) => {
    await ctx.invoke("quote", null, { undo });
    await ctx.step("book", book, { undo });
    await ctx.step("charge", one, { undo });
    if (isShipped) await ctx.invoke("ship", null, { undo: "none" });
  });

  await expect(runHandler(order, null, context)).rejects.toBeInstanceOf(ChildFailedError);
  expect(undo.mock.calls.map(([result]) => result as unknown)).toEqual(["given", "seat", 7]);
  isShipped = false;
  await runHandler(order, null, context);
  expect(book).toHaveBeenCalledTimes(2);
});

test("serves a handler that a test calls directly", async () => {
  const ctx = fakeContext({ events: { approval: "yes" } });

  await ctx.sleep("day", DAY_MS);

  expect([await ctx.waitForEvent("approval"), await ctx.step("a", one)]).toEqual(["yes", 1]);
  await expect(ctx.waitForEvent("never")).rejects.toThrow("would wait forever");
});

test("gives each fake context its own idempotency keys", async () => {
  const order = workflow((_, ctx) => ctx.step("charge", (step) => step.idempotencyKey));

  expect(await runHandler(order, null)).not.toBe(await runHandler(order, null));
});
