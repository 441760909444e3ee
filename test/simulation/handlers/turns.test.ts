// Turns, marks, dormant waits and the abandoned run: the parts of the engine that depend on JavaScript's promises.
import { AsyncLocalStorage } from "node:async_hooks";
import { setImmediate } from "node:timers/promises";
import { describe, expect, test, vi } from "vitest";
import { type HandlerContext, workflow } from "../../../src/sdk/worker/index.js";
import { SimulatedTask } from "./simulated-task.js";

const DAY_MS = 86_400_000;
type Program = (ctx: HandlerContext) => Promise<unknown>;

const finish = (program: Program, task = new SimulatedTask()) =>
  task.finish((_, ctx) => program(ctx));
/** Work that is not a call of `ctx`. */
const io = (): Promise<number> => setImmediate(1);
const one = (): number => 1;
const byItself = { key: (item: string | number) => item };

function gate(): { readonly opened: Promise<void>; readonly open: () => void } {
  const { promise: opened, resolve: open } = Promise.withResolvers<void>();
  return { opened, open };
}

describe("a scope that awaits something other than ctx", () => {
  test.each<[string, Program]>([
    [
      "repeats a name",
      async (ctx) => [await io(), await ctx.step("a", one), await ctx.step("a", one)],
    ],
    [
      "overlaps steps",
      async (ctx) => io().then(() => Promise.all([ctx.step("a", one), ctx.step("b", one)])),
    ],
    [
      "repeats a name after ctx.now",
      async (ctx) => [
        await io(),
        await ctx.now(),
        await ctx.sleep("a", 1).then(one),
        await ctx.sleep("a", 1).then(one),
      ],
    ],
    [
      "repeats a name in an item",
      (ctx) =>
        ctx.each("all", [1], byItself, async () => [
          await ctx.step("a", one),
          await io(),
          await ctx.step("a", one),
        ]),
    ],
    [
      "repeats a nested name",
      (ctx) =>
        ctx.step("outer", async () => [
          await io(),
          await ctx.step("a", one),
          await ctx.step("a", one).catch(one),
        ]),
    ],
  ])("is stopped if it %s", async (_, program) => {
    const task = new SimulatedTask();

    expect(await finish(program, task)).toMatchObject({
      status: "stopped",
      message: expect.stringContaining("awaited something other than ctx") as unknown,
    });
    expect(task.log.at(-1)).toMatch(/^STOPPED/);
    expect(task.log).not.toContain("COMPLETED STEP outer");
  });

  test.each<[string, Program]>([
    [
      "has distinct sequential names",
      async (ctx) => [
        await io(),
        await ctx.step("a", one),
        await io(),
        await ctx.sleep("b", DAY_MS).then(one),
        await io(),
        await ctx.step("c", one),
      ],
    ],
    [
      "only submits and waits for children",
      async (ctx) => [
        await Promise.all([1, 2].map((n) => io().then(() => ctx.submit("child", n)))),
        await ctx.waitForChildren(),
        await ctx.waitForChildren(),
      ],
    ],
    [
      "is one of several items",
      async (ctx) => [
        await ctx.each("all", [1, 2, 3], { ...byItself, concurrency: 3 }, async () => [
          await io(),
          await ctx.step("a", one),
          await io(),
        ]),
        await ctx.step("b", one),
        await ctx.step("b", one),
      ],
    ],
    [
      "overlaps nested steps",
      (ctx) =>
        ctx.step("outer", () =>
          io().then(() => Promise.all([ctx.step("a", one), ctx.step("b", one)])),
        ),
    ],
  ])("continues if it %s", async (_, program) => {
    expect(await finish(program)).toMatchObject({ status: "completed" });
  });

  test("is not marked by a wrapper around workflow(), or by reading results", async () => {
    const inner = workflow(async (_, ctx) => {
      await Promise.all([1, 2].map((n) => ctx.submit("child", n)));
      const ids = [await ctx.results()].flat().map(({ id }) => id);
      for await (const { id } of (await ctx.waitForChildren()).results())
        ids.push(await ctx.step("note", () => id));
      return ids.length;
    });

    const outcome = await new SimulatedTask().finish((task, ctx) =>
      io().then(() => inner(task, ctx)),
    );

    expect(outcome).toEqual({ status: "completed", result: 2 });
  });
});

test("branches that share a name get the same results in a replay", async () => {
  const fast = gate();
  const program: Program = async (ctx) => {
    const branch = async (id: string, work: () => unknown): Promise<string> => {
      await ctx.step(`load:${id}`, work);
      return ctx.step("send", () => (fast.open(), id));
    };
    const sent = await Promise.all([branch("slow", () => fast.opened), branch("fast", one)]);
    await ctx.sleep("day", DAY_MS);
    return sent;
  };

  expect(await finish(program)).toEqual({ status: "completed", result: ["slow", "fast"] });
});

describe("a wait that loses a race", () => {
  const races: [string, (members: Promise<unknown>[]) => Promise<unknown>][] = [
    ["Promise.race", (members) => Promise.race(members)],
    ["Promise.any", (members) => Promise.any(members)],
    [
      "a race of derived promises",
      (members) =>
        Promise.race(
          members.map((member) =>
            member
              .then((value) => value)
              .catch(one)
              .finally(one),
          ),
        ),
    ],
  ];

  test.each(races)("in %s leaves the event to the next wait", async (_, race) => {
    const task = new SimulatedTask({ events: { "message#2": "hello" } });
    const program: Program = async (ctx) => {
      await race([ctx.waitForEvent("message"), ctx.sleep("day", DAY_MS)]);
      await io();
      return ctx.sleep("hour", 1).then(() => "idle");
    };
    const looping: Program = async (ctx) => {
      await race([ctx.waitForEvent("message"), ctx.sleep("day", DAY_MS)]);
      return race([ctx.waitForEvent("message"), ctx.sleep("day", DAY_MS)]);
    };

    expect(await finish(program)).toEqual({ status: "completed", result: "idle" });
    expect(await finish(looping, task)).toEqual({ status: "completed", result: "hello" });
    expect(task.log).toContain("COMPLETED EVENT message#2");
  });

  test.each<[string, (lost: Promise<unknown>, ctx: HandlerContext) => Promise<unknown>]>([
    ["awaited", async (lost) => await lost],
    [
      "raced",
      (lost, ctx) => Promise.race([lost, ctx.sleep("year", 365 * DAY_MS).then(() => "year")]),
    ],
  ])("continues when it is %s again", async (_, revive) => {
    const program: Program = async (ctx) => {
      const week = ctx.sleep("week", 7 * DAY_MS).then(() => "week");
      await Promise.race([week, ctx.step("quick", one)]);
      return revive(week, ctx);
    };

    expect(await finish(program)).toEqual({ status: "completed", result: "week" });
  });

  test("does not wake its task", async () => {
    const result = await new SimulatedTask().attempt(async (_, ctx) => {
      await Promise.race([ctx.sleep("minute", 60_000), ctx.step("quick", one)]);
      await ctx.waitForEvent("approval");
    });

    expect(result).toMatchObject({
      suspension: { sleeps: [], events: ["approval"], snoozeMs: undefined, knownEvents: 0 },
    });
  });

  test("inside an async function stays open, so a second wait for its event stops the task", async () => {
    const program: Program = async (ctx) => {
      const read = async (): Promise<unknown> => await ctx.waitForEvent("message");
      for (;;) await Promise.race([read(), ctx.sleep("day", DAY_MS)]);
    };

    expect((await finish(program)).message).toMatch(
      /earlier wait for the event "message" is still open/,
    );
  });

  test("is not dormant if it only shares a callback with another call", async () => {
    const seen = vi.fn();
    const program: Program = async (ctx) => {
      await Promise.all(
        [ctx.step("a", one), ctx.sleep("b", DAY_MS)].map((call) => call.then(seen, seen)),
      );
      return "both";
    };

    expect(await finish(program)).toEqual({ status: "completed", result: "both" });
  });
});

test("a sleep ends while a step runs, and the step is aborted when the handler returns", async () => {
  const task = new SimulatedTask();
  const program: Program = (ctx) => {
    const endless = ctx.step(
      "endless",
      ({ signal }) => new Promise((_, reject) => (signal.onabort = reject)),
    );
    return Promise.race([endless, ctx.sleep("limit", 5).then(() => "late")]);
  };

  expect(await finish(program, task)).toEqual({ status: "completed", result: "late" });
  expect(task.log).toEqual(["STARTED SLEEP limit", "COMPLETED SLEEP limit"]);
});

test.each<[string, (ctx: HandlerContext, work: () => unknown) => unknown]>([
  ["makes a call", (ctx, work) => ctx.step("late", work)],
  ["returns", one],
])("a suspended run that %s stops its task, and starts nothing", async (_, then) => {
  const [task, timer, work] = [new SimulatedTask(), gate(), vi.fn()];

  const result = await task.attempt(async (_task, ctx) => {
    await Promise.race([ctx.waitForEvent("approval"), timer.opened]);
    return then(ctx, work);
  });
  timer.open();

  expect(result.kind).toBe("suspended");
  await vi.waitFor(() =>
    expect(task.lateStops).toEqual([expect.stringContaining("use ctx.sleep")]),
  );
  expect(work).not.toHaveBeenCalled();
});

test("an item that is busy outside steps keeps its task from being suspended", async () => {
  const task = new SimulatedTask();

  const result = await task.attempt((_, ctx) =>
    ctx.each("all", ["waits", "a/b"], { ...byItself, concurrency: 2 }, async (item) => {
      for (let count = item === "waits" ? 0 : 10; count > 0; count -= 1) await io();
      await ctx.sleep("day", DAY_MS);
    }),
  );

  expect(result).toMatchObject({ suspension: { sleeps: ["all/waits/day", "all/a%2Fb/day"] } });
});

test("a step and its next try run in the asynchronous context of their call", async () => {
  const storage = new AsyncLocalStorage<string>();
  const seen: unknown[] = [];
  const flaky = (): void => {
    if (seen.push(storage.getStore()) <= 2) throw new Error("busy");
  };

  await finish((ctx) =>
    Promise.all(
      ["a", "b"].map((name) =>
        storage.run(name, () => ctx.step(name, flaky, { backoff: { delayMs: 0 } })),
      ),
    ),
  );

  expect(seen.toSorted((a, b) => String(a).localeCompare(String(b)))).toEqual(["a", "a", "b", "b"]);
});

test("calls that a handler has not awaited are made before its result is reported", async () => {
  const task = new SimulatedTask();

  await task.finish((_, ctx) => {
    void ctx.submit("child", "outside");
    void ctx.step("audit", one);
  });

  expect([task.children, task.log]).toEqual([["outside"], ["COMPLETED STEP audit"]]);
});

test("a first attempt reads nothing, and an ordinary step costs one write", async () => {
  const task = new SimulatedTask();

  await task.finish(
    workflow(async (_, ctx) => [
      await ctx.step("a", one),
      await ctx.step("b", (step) => step.idempotencyKey),
    ]),
  );

  expect(task.requests).toEqual(["record", "record"]);
});
