// Handlers in unit tests, without a mesh.
import { describe, expect, onTestFinished, test, vi } from "vitest";
import { fakeContext, type Handler, runHandler } from "taskmesh/worker";

const countTo: Handler<{ readonly to: number }, { sum: number; at?: Date }> = (task, context) => {
  let sum = 0;
  for (let n = 1; n <= task.data.to; n += 1) {
    context.signal.throwIfAborted();
    sum += n;
    context.progress((n / task.data.to) * 100);
  }
  context.log.info("counted", { sum });
  return { sum };
};

describe("runHandler", () => {
  test("returns the handler's result, and the fake context records progress and logs", async () => {
    const context = fakeContext();

    expect(await runHandler(countTo, { to: 2 }, context)).toEqual({ sum: 3 });
    expect(context.progressed).toEqual([50, 100]);
    expect(context.lines).toEqual([{ level: "info", message: "counted", fields: { sum: 3 } }]);
  });

  test("rethrows the handler's error, such as an abort", async () => {
    const context = fakeContext({ attempt: 2 });
    context.abort("timed-out");

    await expect(runHandler(countTo, { to: 2 }, context)).rejects.toMatchObject({
      reason: "timed-out",
    });
  });

  test("reports the last try of a step as the last attempt", async () => {
    const giveUpLast: Handler = (_, context) =>
      context.step("a", () => {
        if (!context.isLastAttempt) throw new Error("busy");
        return "gave up";
      });

    expect(await runHandler(giveUpLast, null, fakeContext({ maxAttempts: 3 }))).toBe("gave up");
  });

  test("passes data and result through JSON, and rejects a result that is not JSON", async () => {
    const echo: Handler = (task) => task.data;

    expect(await runHandler(echo, { at: new Date(0), gone: undefined })).toEqual({
      at: "1970-01-01T00:00:00.000Z",
    });
    await expect(runHandler(() => 1n, null)).rejects.toThrow(/not JSON/);
  });
});

describe("runHandler with steps", () => {
  test("replays stored steps, skips sleeps and delivers events and children", async () => {
    let charges = 0;
    const order: Handler = async (_, ctx) => {
      const reserved = await ctx.step("reserve", () => "live");
      const at: string = await ctx.step("charge", () => new Date((charges += 1)));
      await ctx.sleep("cool-off", 86_400_000);
      const late = await ctx.waitForEvent("late", { timeoutMs: 1 });
      return {
        reserved,
        at,
        late,
        approval: await ctx.waitForEvent("approval"),
        dead: (await ctx.waitForChildren()).dead,
      };
    };
    const context = fakeContext({
      steps: { reserve: "stored" },
      events: { approval: true },
      children: [{ status: "dead" }],
    });
    const expected = {
      reserved: "stored",
      at: "1970-01-01T00:00:00.001Z",
      approval: true,
      dead: 1,
    };

    expect(await runHandler(order, null, context)).toEqual(expected);
    expect(await runHandler(order, null, context)).toEqual(expected);
    expect(context.sleeps).toEqual({ "cool-off": 86_400_000 });
  });

  test("counts deeper descendants only in a wait for descendants", async () => {
    const parent: Handler = async (_, ctx) => {
      await ctx.submit("page");
      return [await ctx.waitForChildren(), await ctx.waitForChildren({ descendants: true })];
    };
    const context = fakeContext({ descendants: [{ status: "dead" }] });

    expect(await runHandler(parent, null, context)).toEqual([
      { total: 1, completed: 1, dead: 0, cancelled: 0 },
      { total: 2, completed: 1, dead: 1, cancelled: 0 },
    ]);
  });

  test("counts the children of a repeated run once", async () => {
    const context = fakeContext();
    const parent: Handler = async (_, ctx) => {
      await ctx.step("first", () => ctx.submit("child"));
      await ctx.submit("child");
      return (await ctx.waitForChildren()).total;
    };

    expect(await runHandler(parent, null, context)).toBe(2);
    expect(await runHandler(parent, null, context)).toBe(2);
  });

  test("rejects on a snooze, and on a wait that would never end", async () => {
    await expect(
      runHandler((_, ctx) => ctx.step("call", () => ctx.snooze(5)), null),
    ).rejects.toMatchObject({ name: "TaskSnoozed", snoozeMs: 5 });
    await expect(runHandler((_, ctx) => ctx.waitForEvent("approval"), null)).rejects.toThrow(
      "would wait forever",
    );
  });
});

test("runHandler replays after each wait in simulated time, also under fake timers", async () => {
  vi.useFakeTimers();
  onTestFinished(() => void vi.useRealTimers());
  const context = fakeContext();
  const onRun = vi.fn();
  const handler: Handler = async (_, ctx) => {
    onRun();
    const { id } = await ctx.submit("child");
    const { total } = await ctx.waitForChildren();
    await ctx.submit("child");
    const sleeps = [9, 5].map((ms) => ctx.sleep(`nap ${ms}`, ms).then(() => ms));
    return [id, total, await Promise.race([ctx.waitForEvent("never"), ...sleeps])];
  };

  expect(await runHandler(handler, null, context)).toEqual(["child-1", 1, 5]);
  expect(onRun).toHaveBeenCalledTimes(4);
  expect(context.submitted).toHaveLength(2);
  expect(context.steps).toEqual({});
});

test("a branch that continues after its run was suspended stops the task", async () => {
  const gates: (() => void)[] = [];
  const work = vi.fn(() => 1);
  const handler: Handler = (_, ctx) =>
    Promise.all([
      new Promise<void>((open) => gates.push(open)).then(() => ctx.step("a", work)),
      ctx.sleep("b", 86_400_000).then(() => gates.map((open) => open()).length),
    ]);

  await expect(runHandler(handler, null)).rejects.toThrow("continued while its task was suspended");
});
