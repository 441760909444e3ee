// Tests the rules of workflows, and races with I/O, under the virtual clock. test/e2e/conformance runs them on a mesh.
import { describe, expect, test, vi } from "vitest";
import {
  defineTasks,
  fakeContext,
  type HandlersOf,
  runHandler,
  task as taskType,
  workflow,
} from "../../../src/sdk/worker/index.js";
import { type HandlerContext, NonRetryableError } from "../../../src/worker/attempts/handler.js";
import { SimulatedTask } from "./simulated-task.js";
import { monotonicMs, runUntil, startTimer } from "./virtual-clock.js";
import { deadWith, service, workflowTask } from "./workflow-task.js";

vi.mock("../../../src/worker/attempts/real-time.js", () => import("./virtual-clock.js"));

const markersOf = (task: SimulatedTask) => task.records.map(({ name }) => name);

describe("an operator's retry", () => {
  test("finishes a rollback, and never passes it", async () => {
    const { done, saga } = service({ charge: 3, cancel: 4 });
    const task = workflowTask(saga);

    expect(await task.finish()).toMatchObject(deadWith("cancel failed"));
    expect(await task.retry()).toMatchObject(deadWith("charge failed"));
    expect(await task.retry()).toMatchObject(deadWith("--from-step"));
    expect(done).toEqual(["book", "cancel"]);
  });

  test("gives new attempts to parallel steps that failed together", async () => {
    const { done, act } = service({ a: 5, b: 5 });
    const task = workflowTask((ctx) =>
      Promise.all([act(ctx, "a"), act(ctx, "b"), act(ctx, "c")]).then(() => null),
    );

    expect(await task.finish()).toMatchObject(deadWith("a failed"));
    expect(await task.retry()).toMatchObject({ kind: "result" });
    expect(done.toSorted()).toEqual(["a", "b", "c"]);
  });
});

test("middleware learns that a renamed NonRetryableError of a step is final", async () => {
  const error = Object.assign(new NonRetryableError("declined"), { name: "Declined" });
  const charge = vi.fn(() => Promise.reject(error));
  const task = workflowTask((ctx) => ctx.step("charge", charge));
  const seen: boolean[] = [];
  task.middleware = [(_, ctx, next) => next().finally(() => seen.push(ctx.isLastAttempt))];

  expect(await task.finish()).toMatchObject(deadWith("declined"));
  expect([charge.mock.calls.length, seen]).toEqual([1, [true]]);
});

test("a saga rolls back exactly once, whenever its worker crashes", async () => {
  for (let atMs = 1; atMs < 1_900; atMs += atMs < 30 || atMs > 1_800 ? 1 : 37) {
    const { done, saga } = service({ charge: Infinity });
    const task = workflowTask(saga);
    task.injectAt(atMs, "crash");

    expect(await task.finish()).toMatchObject(deadWith("charge failed"));
    expect([...new Set(done)]).toEqual(["book", "cancel"]);
    expect(markersOf(task).filter((name) => name.includes(":failed:"))).toHaveLength(3);
  }
});

test("nested steps are numbered in their outer step, and do not multiply its attempts", async () => {
  const broken = vi.fn(() => Promise.reject(new Error("broken")));
  const task = workflowTask(async (ctx) => {
    for (const round of [1, 2]) {
      await ctx.step("round", () =>
        Promise.all([1, 2].map((n) => ctx.step("part", () => round * n))),
      );
      await ctx.sleep("pause", 5_000);
    }
    await ctx.step("outer", () => ctx.step("inner", broken));
  });

  expect(await task.finish()).toMatchObject(deadWith("broken"));
  expect(broken).toHaveBeenCalledTimes(3);
  expect(task.records.find(({ name }) => name === "round#2/part#2")?.value).toBe("4");
});

test("the next try of an outer step skips its committed inner steps", async () => {
  const { done, act } = service();
  const task = workflowTask((ctx) =>
    ctx.step("outer", async () => {
      await act(ctx, "charge");
      if (done.push("notify") === 2) throw new Error("notify failed");
    }),
  );

  expect(await task.finish()).toMatchObject({ kind: "result" });
  expect(done).toEqual(["charge", "notify", "notify"]);
});

describe("the final error of an inner step", () => {
  test("keeps its fallback when the outer step retries or its worker crashes", async () => {
    for (const crashAtMs of [undefined, 8_000]) {
      const { done, act } = service({ card: 3 });
      const task = workflowTask((ctx, { io }) =>
        ctx.step("pay", async () => {
          await act(ctx, "card").catch(() => act(ctx, "invoice"));
          await io(10_000);
          if (done.push("notify") === 2) throw new Error("notify failed");
        }),
      );
      if (crashAtMs !== undefined) task.injectAt(crashAtMs, "crash");

      expect(await task.finish()).toMatchObject({ kind: "result" });
      expect(done.filter((name) => name !== "notify")).toEqual(["invoice"]);
    }
  });

  test.for(["step", "child"])("stays after a %s has compensated for it", async (kind) => {
    const { done, act } = service({ charge: 3 });
    const task = workflowTask((ctx) =>
      ctx.step("trip", () =>
        act(ctx, "charge").catch(async (error: unknown) => {
          await (kind === "step" ? act(ctx, "cancel") : ctx.submit("cancel", {}, { key: "1" }));
          throw error;
        }),
      ),
    );

    expect(await task.finish()).toMatchObject(deadWith("charge failed"));
    expect(await task.retry()).toMatchObject(deadWith("--from-step"));
    expect(done).not.toContain("charge");
  });

  test("is discarded by an operator's retry if nothing has acted on it", async () => {
    const { done, act } = service({ charge: 5 });
    const task = workflowTask((ctx) =>
      ctx.step("trip", () => act(ctx, "charge").catch(() => Promise.reject(new Error("unpaid")))),
    );

    expect(await task.finish()).toMatchObject(deadWith("unpaid"));
    expect(await task.retry()).toMatchObject({ kind: "result" });
    expect(done).toEqual(["charge"]);
  });
});

test.for(["step", "child", "result"])(
  "an inner step that is aborted with its handler causes no fallback %s",
  async (kind) => {
    const { done, act } = service();
    const task = workflowTask(async (ctx, { io }) => {
      const charge = async (signal: AbortSignal): Promise<string> => {
        await io(100);
        signal.throwIfAborted();
        return "paid";
      };
      const fallBack = async (): Promise<string> => {
        if (kind === "step") await act(ctx, "invoice");
        if (kind === "child") await ctx.submit("invoice", {}, { key: "1" });
        return "unpaid";
      };
      const [payment] = await Promise.all([
        ctx.step("pay", () => ctx.step("charge", charge, {}).catch(fallBack)),
        io(50).then(() => {
          if (ctx.fence === 1) throw new Error("the database is unavailable");
        }),
      ]);
      return payment;
    });

    expect(await task.finish()).toMatchObject({ json: '"paid"' });
    expect([done, task.children.size]).toEqual([[], 0]);
  },
);

test.for(["step", "child"])("a try that has timed out starts no %s", async (kind) => {
  const { done, act } = service();
  const durationsMs = [5_000, 10];
  const task = workflowTask(async (ctx, { io }) => {
    const send = async (): Promise<void> => {
      const durationMs = durationsMs.shift() ?? 0;
      await io(durationMs);
      await (kind === "step" ? act(ctx, "mail") : ctx.submit("mail", {}, { key: `${durationMs}` }));
    };
    await ctx.step("outer", send, { timeoutMs: 1_000 });
    await ctx.step("slow", () => io(10_000));
  });

  expect(await task.finish()).toMatchObject({ kind: "result" });
  expect(done.length + task.children.size).toBe(1);
});

test("a replay does not take another branch because an error has lost its class", async () => {
  class Declined extends NonRetryableError {}
  const { done, act } = service();
  const task = workflowTask(async (ctx) => {
    const error = await ctx
      .step("card", () => Promise.reject(new Declined("no")))
      .catch((thrown: unknown) => thrown);
    await act(ctx, error instanceof Declined ? "invoice" : "alert");
    await ctx.sleep("pause", 5_000);
  });

  expect(await task.finish()).toMatchObject(deadWith("registerErrors"));
  expect(done).toEqual(["invoice"]);
});

test.for([
  { isWorkflow: true, expected: ["book", "charge"] },
  { isWorkflow: false, expected: ["book", "cancel", "charge"] },
])(
  "a task keeps its rules in a deploy, if it started with isWorkflow $isWorkflow",
  async ({ isWorkflow, expected }) => {
    const { done, saga } = service({ charge: 1 });
    const task = new SimulatedTask((ctx) => ctx.sleep("pause", 5_000).then(() => saga(ctx)));
    task.isWorkflow = isWorkflow;
    startTimer(1_000, () => (task.isWorkflow = !isWorkflow));

    expect(await task.finish()).toMatchObject({ kind: "result" });
    expect(done).toEqual(expected);
    expect(markersOf(task).includes("taskmesh:notice:step-rerun:charge")).toBe(!isWorkflow);
  },
);

describe("children without a key", () => {
  const withTimestamp = async (ctx: HandlerContext) => {
    await ctx.submit("mail", { atMs: monotonicMs() });
    await ctx.sleep("pause", 5_000);
  };

  test("never run twice if their data changes, whenever the worker crashes", async () => {
    for (let atMs = 1; atMs < 20; atMs += 1) {
      const task = workflowTask(withTimestamp);
      task.injectAt(atMs, "crash");

      expect(await task.finish()).toMatchObject(deadWith("{ key }"));
      expect(task.children.size).toBeLessThan(2);
    }
  });

  test("can be reordered, repeated and added to", async () => {
    const task = workflowTask(async (ctx) => {
      const rows = ctx.fence === 1 ? [{ a: 1, b: 2 }, 5, 5] : [7, 5, { b: 2, a: 1 }, 5];
      await Promise.all(rows.map((row) => ctx.submit("mail", row)));
      return (await ctx.waitForChildren()).completed;
    });

    expect(await task.finish()).toMatchObject({ json: "4" });
  });

  test("leave a notice if a plain handler matches them by position", async () => {
    const task = new SimulatedTask(withTimestamp);

    expect(await task.finish()).toMatchObject({ kind: "result" });
    expect(markersOf(task)).toContain("taskmesh:notice:child-changed:mail");
  });
});

test.for([false, true])(
  "a loop of races receives each event once (keeps its wait: %s)",
  async (keepsWait) => {
    const task = workflowTask(async (ctx, { io }) => {
      const received: unknown[] = [];
      for (let next; received.length < 3;) {
        next = (keepsWait ? next : undefined) ?? ctx.waitForEvent("message");
        const message: unknown = await Promise.race([next, ctx.sleep("idle", 2_000)]);
        await ctx.step("reply", () => io(1_500));
        if (message !== undefined && received.push(message)) next = undefined;
      }
      return received;
    });
    task.middleware = [(_task, _ctx, next) => next()];
    task.eventValue = JSON.stringify;
    const names = ["message", "message#2", "message#3"];
    names.forEach((name, n) => task.sendEventAt(2_500 + 7_000 * n, name));

    expect(await task.finish()).toMatchObject({ json: JSON.stringify(names) });
  },
);

test("a wait that takes over from a race's loser has its own timeout", async () => {
  const task = workflowTask(async (ctx) => {
    await Promise.race([
      ctx.waitForEvent("message", { timeoutMs: 20_000 }),
      ctx.sleep("idle", 2_000),
    ]);
    const early = await ctx.waitForEvent("message", { timeoutMs: 3_000 });
    const isPrompt = await ctx.step("clock", () => monotonicMs() < 10_000);
    return [early === undefined && isPrompt, await ctx.waitForEvent("message")];
  });
  task.sendEventAt(30_000, "message#2");

  expect(await task.finish()).toMatchObject({ json: "[true,true]" });
});

describe.for([false, true])("a branch that does I/O (workflow: %s)", (isWorkflow) => {
  function order(combine: (branches: Promise<string>[]) => Promise<string>, ioMs: number) {
    const { done, act } = service();
    const task = new SimulatedTask(async (ctx, { io }) => {
      const approved = ctx
        .waitForEvent("approval")
        .then(() => io(ioMs))
        .then(() => "ship");
      await act(ctx, await combine([approved, ctx.sleep("limit", 30_000).then(() => "refund")]));
      await ctx.sleep("review", 60_000);
    });
    task.isWorkflow = isWorkflow;
    task.sendEventAt(1_000, "approval");
    return { done, task };
  }

  test.for([5, 3_000, 15_000])("keeps its win after %i ms of it", async (ioMs) => {
    for (const combinator of ["race", "any"] as const) {
      const { done, task } = order((branches) => Promise[combinator](branches), ioMs);
      task.injectAt(25_000, "crash");

      expect(await task.finish()).toMatchObject({ kind: "result" });
      expect(done).toEqual(["ship"]);
    }
  });

  test("keeps a win that release 0.3 did not record", async () => {
    const { done, task } = order((branches) => Promise.race(branches), 5);
    startTimer(10_000, () =>
      Object.assign(task.records.find(({ name }) => name.includes(":races:")) as object, {
        value: "[]",
      }),
    );

    expect(await task.finish()).toMatchObject({ kind: "result" });
    expect(done).toEqual(["ship"]);
  });
});

test("a unit test runs a typed workflow with its retries, children and events", async () => {
  const tasks = defineTasks({ chat: taskType<{ turns: number }, unknown[]>() });
  const { act } = service({ think: 2 });
  const handlers = {
    chat: workflow(async ({ data }, ctx) => {
      const heard = [];
      while (heard.length < data.turns) {
        await act(ctx, "think");
        await ctx.submit("mail", {});
        heard.push(await ctx.waitForEvent("message"));
      }
      return heard;
    }),
  } satisfies HandlersOf<typeof tasks>;
  const context = fakeContext({ events: { message: "a", "message#2": "b" } });
  let result: unknown;

  void runHandler(handlers.chat, { turns: 2 }, context).then((heard) => (result = heard));
  await runUntil(() => result !== undefined, Infinity);

  expect(result).toEqual(["a", "b"]);
  expect(context.submitted).toHaveLength(2);
  expect(() => workflow(handlers.chat, { maxAttempts: 0 })).toThrow(/^workflow: maxAttempts/);
});
