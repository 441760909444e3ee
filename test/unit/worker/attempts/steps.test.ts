// Steps, waits and middleware within one run, against a scripted mesh.
import { describe, expect, test, vi } from "vitest";
import type { TaskHandler, WorkerMiddleware } from "../../../../src/worker/attempts/handler.js";
import { ScriptedTask } from "../scripted-task.js";
import { turns } from "../../../support/worker/support.js";

describe("a suspension", () => {
  test("skips catch blocks, lets parallel steps commit and lists every pending wait", async () => {
    const task = new ScriptedTask();
    const refund = vi.fn();

    const result = await task.run((_, ctx) =>
      Promise.all([
        ctx.sleep("nap", 60_000).catch(refund),
        ctx.waitForEvent("approval"),
        ctx.step("a", () => turns(20)).then(() => ctx.step("b", () => 1)),
      ]),
    );

    expect(result).toEqual({
      kind: "suspended",
      suspension: { sleeps: ["nap"], events: ["approval"], children: false },
    });
    expect(task.steps.map(({ name }) => name)).toEqual(["nap", "approval", "a", "b"]);
    expect(refund).not.toHaveBeenCalled();
  });

  test.each<[string, TaskHandler]>([
    ["uncaught", (_, ctx) => ctx.snooze(7)],
    [
      "caught",
      (_, ctx) =>
        turns()
          .then(() => ctx.snooze(7))
          .catch(() => "done"),
    ],
    [
      "followed by a step",
      (_, ctx) =>
        turns()
          .then(() => ctx.snooze(7))
          .catch(() => ctx.step("refund", () => 1)),
    ],
    ["in a nested step", (_, ctx) => ctx.step("a", () => ctx.step("b", () => ctx.snooze(7)))],
    [
      "caught in a step",
      (_, ctx) =>
        ctx.step("a", () =>
          turns()
            .then(() => ctx.snooze(7))
            .catch(() => "fallback"),
        ),
    ],
  ])("results from a snooze that is %s", async (_, handler) => {
    const task = new ScriptedTask();

    expect(await task.run(handler)).toMatchObject({ suspension: { snoozeMs: 7 } });
    expect(task.steps.filter(({ name }) => !name.startsWith("taskmesh:"))).toEqual([]);
  });

  test.each<[string, TaskHandler]>([
    ["sleep", (_, ctx) => ctx.sleep("nap", 1)],
    ["snooze", (_, ctx) => ctx.snooze(1)],
  ])("by %s lets middleware finish", async (_, handler) => {
    const seen: boolean[] = [];
    const middleware: WorkerMiddleware = async (_task, ctx, next) => {
      await next();
      await turns(10);
      seen.push(ctx.isSuspended);
      return "ignored";
    };

    expect(await new ScriptedTask().run(handler, middleware, middleware)).toMatchObject({
      kind: "suspended",
    });
    expect(seen).toEqual([true, true]);
  });

  test("can come from middleware that turns an error into a snooze", async () => {
    const result = await new ScriptedTask().run(
      () => Promise.reject(new Error("429")),
      (_, ctx, next) => next().catch(() => ctx.snooze(9)),
    );

    expect(result).toMatchObject({ suspension: { snoozeMs: 9 } });
  });
});

test("a failed step lets its siblings commit", async () => {
  const task = new ScriptedTask();

  const result = await task.run((_, ctx) =>
    Promise.all([
      ctx.step("slow", () => turns(20)),
      ctx.step("bad", () => Promise.reject(new Error("no"))),
    ]),
  );

  expect(result).toMatchObject({ failure: { retryable: true, error: { message: "no" } } });
  expect(task.steps.map(({ name }) => name)).toContain("slow");
});

test("an aborted attempt starts no further step", async () => {
  const task = new ScriptedTask();
  const charge = vi.fn();

  await task.run((_, ctx) => {
    task.order.request("cancelled");
    return ctx.step("charge", charge);
  });

  expect(charge).not.toHaveBeenCalled();
});

test.each<[string, TaskHandler]>([
  ["called twice", (_, ctx) => Promise.all([ctx.step("a", () => 1), ctx.step("a", () => 2)])],
  ['inside step "a"', (_, ctx) => ctx.step("a", () => ctx.sleep("nap", 1))],
  ["1 to 256 characters", (_, ctx) => ctx.step("", () => 1)],
  ["number of milliseconds", (_, ctx) => ctx.sleep("nap", NaN)],
  ["options must be", (_, ctx) => ctx.waitForEvent("e", { timeout: 1 } as object)],
  ['step "a" cannot be stored', (_, ctx) => ctx.step("a", () => "x".repeat(17_000_000))],
])("misuse fails without a retry: %s", async (message, handler) => {
  const result = await new ScriptedTask().run(handler);

  expect(result).toMatchObject({ failure: { retryable: false } });
  expect(result).toHaveProperty("failure.error.message", expect.stringContaining(message));
});

test("a replay keeps the IDs of children, does not resubmit them and sees retried children", async () => {
  const task = new ScriptedTask();
  const parent: TaskHandler = async (_, ctx) => {
    await ctx.step("a", () => ctx.submit("child"));
    const { id } = await ctx.submit("child");
    return [id, (await ctx.waitForChildren()).dead];
  };

  task.counts = { total: 2, completed: 1, dead: 1, cancelled: 0 };
  expect(await task.run(parent)).toMatchObject({ json: '["#1",1]' });
  task.counts = { total: 2, completed: 2, dead: 0, cancelled: 0 };
  expect(await task.run(parent)).toMatchObject({ json: '["#1",0]' });
  expect(task.sent).toEqual(['step "a" #1', "#1"]);
});

describe("a wait for descendants", () => {
  const ALL = { descendants: true };
  const counts = (total: number, completed: number, dead = 0) => ({
    total,
    completed,
    dead,
    cancelled: 0,
  });

  test("suspends for descendants, unless a parallel wait for children may finish first", async () => {
    const task = new ScriptedTask();
    task.counts = task.descendants = counts(1, 0);
    const both: TaskHandler = (_, ctx) =>
      Promise.all([ctx.waitForChildren(ALL), ctx.waitForChildren()]);

    expect(await task.run(both)).not.toHaveProperty("suspension.descendants");
    task.counts = counts(1, 1);
    expect(await task.run(both)).toMatchObject({
      suspension: { children: true, descendants: true },
    });
  });

  test("sees retried descendants only until the handler has acted on the counts", async () => {
    const task = new ScriptedTask();
    const parent: TaskHandler = async (_, ctx) => {
      const { total, dead } = await ctx.waitForChildren(ALL);
      if (dead > 1) throw new Error("too many failed pages");
      await ctx.step("report", () => dead);
      return [total, dead];
    };
    task.counts = counts(1, 1);

    task.descendants = counts(3, 1, 2);
    expect(await task.run(parent)).toMatchObject({ kind: "failure" });
    task.descendants = counts(2, 1);
    expect(await task.run(parent)).toMatchObject({ kind: "suspended" });
    task.descendants = counts(5, 4, 1);
    expect(await task.run(parent)).toMatchObject({ json: "[5,1]" });
    task.descendants = counts(9, 9);
    expect(await task.run(parent)).toMatchObject({ json: "[5,1]" });
  });

  test("fails if the mesh cannot count them all, or the option is invalid", async () => {
    const task = new ScriptedTask();
    task.incomplete = "some are missing";
    for (const [descendants, message] of [
      [true, "some are missing"],
      [1, "descendants must be true or false"],
    ]) {
      expect(
        await task.run((_, ctx) => ctx.waitForChildren({ descendants: descendants as boolean })),
      ).toMatchObject({
        failure: { retryable: false, error: { message: `ctx.waitForChildren: ${message}` } },
      });
    }
  });
});

test("children that are not awaited are all sent, in call order", async () => {
  const task = new ScriptedTask();
  const expected = Array.from({ length: 600 }, (_, index) => `#${index + 1}`);

  await task.run((_, ctx) => expected.forEach(() => void ctx.submit("child")));

  expect(task.sent).toEqual(expected);
});

test("middleware can report or convert a result that cannot be stored", async () => {
  const report: WorkerMiddleware = (_task, _ctx, next) => next();
  const convert: WorkerMiddleware = (_task, _ctx, next) =>
    next().catch((error: unknown) => [
      (error as Error).name,
      String((error as { result: bigint }).result),
    ]);

  expect(await new ScriptedTask().run(() => 7n, convert)).toMatchObject({
    json: '["NonRetryableError","7"]',
  });
  expect(await new ScriptedTask().run(() => 7n, report)).toMatchObject({
    failure: { retryable: false, error: { name: "UnusableResult" } },
  });
});
