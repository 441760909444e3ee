// How a run ends: middleware, errors, snoozes, draining and aborts.
import { setImmediate as io } from "node:timers/promises";
import { describe, expect, test, vi } from "vitest";
import { FactType } from "../../../src/gen/mesh/v1/workflow.js";
import {
  NonRetryableError,
  registerErrors,
  StepTimeoutError,
  TaskStoppedError,
  type WorkerMiddleware,
  workflow,
} from "../../../src/sdk/worker/index.js";
import type { TaskHandler } from "../../../src/worker/attempts/handler.js";
import type { MeshResponse } from "../../../src/worker/attempts/mesh-requests.js";
import { SimulatedTask } from "./simulated-task.js";

const DAY_MS = 86_400_000;
const ONCE = { maxAttempts: 1 };
const one = (): number => 1;
const failing = (error: Error) => (): never => {
  throw error;
};
const refusal = (code: string): MeshResponse => ({
  kind: "refused",
  code,
  message: code,
  field: "",
  retryAfterMs: 0,
});

describe("middleware", () => {
  test("gets undefined on a suspension, and its steps run once", async () => {
    const seen: unknown[] = [];
    const [before, after] = [vi.fn(), vi.fn()];
    const middleware: WorkerMiddleware = async (_, ctx, next) => {
      await io();
      await ctx.step("before", before);
      seen.push([await next(), ctx.isSuspended]);
      await ctx.step("after", after);
    };
    const task = new SimulatedTask({ middleware: [middleware] });

    const outcome = await task.finish(async (_, ctx) => {
      await Promise.all([ctx.sleep("day", DAY_MS), ctx.step("a", one)]);
      void ctx.waitForEvent("unused");
      return "done";
    });

    expect(outcome).toEqual({ status: "completed", result: "done" });
    expect(seen).toEqual([
      [undefined, true],
      ["done", false],
    ]);
    expect([before.mock.calls.length, after.mock.calls.length, task.lateStops]).toEqual([1, 1, []]);
  });

  test("sees a stop, which neither it nor the handler can catch", async () => {
    const [seen, caught] = [vi.fn(), vi.fn()];
    const task = new SimulatedTask({
      middleware: [
        (_, ctx, next) =>
          next().catch((error: unknown) => seen(error, ctx.isLastAttempt) as unknown),
      ],
    });

    const outcome = await task.finish((_, ctx) =>
      ctx
        .step("big", () => 1n)
        .catch(caught)
        .finally(caught),
    );

    expect(outcome).toMatchObject({
      status: "stopped",
      message: expect.stringContaining("taskmesh resolve") as unknown,
    });
    expect(seen).toHaveBeenCalledExactlyOnceWith(expect.any(TaskStoppedError), true);
    expect(caught).not.toHaveBeenCalled();
  });

  test.each<[string, TaskHandler, boolean]>([
    ["the final error of a step", (_, ctx) => ctx.step("a", failing(new Error("no")), ONCE), true],
    ["another error", (_, ctx) => ctx.step("a", one).then(failing(new Error("no"))), false],
  ])("can tell whether %s makes the task dead", async (_, handler, isLast) => {
    const seen = vi.fn();
    const task = new SimulatedTask({
      middleware: [(_task, ctx, next) => next().finally(() => seen(ctx.isLastAttempt) as unknown)],
    });

    expect(await task.attempt(handler)).toMatchObject({ failure: { retryable: !isLast } });
    expect(seen).toHaveBeenCalledExactlyOnceWith(isLast);
  });
});

describe("the error of a step", () => {
  class Declined extends Error {}
  class Unregistered extends Error {}
  registerErrors({ Declined });
  const fallback =
    (errorClass: typeof Declined): TaskHandler =>
    async (_, ctx) => {
      const paid = await ctx
        .step("card", failing(new errorClass("no")), ONCE)
        .catch((error: unknown) =>
          ctx.step(error instanceof errorClass ? "invoice" : "voucher", () => "paid"),
        );
      await ctx.sleep("day", DAY_MS);
      return paid;
    };

  test("keeps its registered class in a replay, and is marked as seen once", async () => {
    const task = new SimulatedTask();

    expect(await task.finish(fallback(Declined))).toEqual({ status: "completed", result: "paid" });
    expect(task.log.slice(0, -2)).toEqual([
      "FAILED STEP card",
      "SEEN STEP card",
      "COMPLETED STEP invoice",
    ]);
  });

  test("stops the task if its lost class changes the path", async () => {
    const task = new SimulatedTask();

    expect((await task.finish(fallback(Unregistered))).message).toContain("registerErrors");
    expect(task.log).not.toContain("COMPLETED STEP voucher");
  });

  test("is fatal as a cause, once the running steps have finished their try", async () => {
    const task = new SimulatedTask();
    const slow = async (): Promise<void> => {
      for (let count = 0; count < 10; count += 1) await io();
    };

    const result = await task.attempt((_, ctx) =>
      Promise.all([ctx.step("a", failing(new Error("no")), ONCE), ctx.step("b", slow)]).catch(
        (cause: unknown) => {
          throw new Error("wrapped", { cause });
        },
      ),
    );

    expect(result).toMatchObject({ failure: { retryable: false }, failedSteps: ["a"] });
    expect(task.log).toEqual(["FAILED STEP a", "COMPLETED STEP b", "FATAL STEP a"]);
  });

  test("is no unhandled rejection while the handler awaits another step", async () => {
    const outcome = await new SimulatedTask().finish(async (_, ctx) => {
      const [slow, failed] = [ctx.sleep("slow", 5), ctx.step("a", failing(new Error("no")), ONCE)];
      await slow;
      return failed.catch(() => "caught");
    });

    expect(outcome).toEqual({ status: "completed", result: "caught" });
  });

  test("is final for the enclosing step, which is uncertain if the nested one timed out", async () => {
    const task = new SimulatedTask();
    const first = vi.fn();

    const outcome = await task.finish((_, ctx) =>
      ctx
        .step("outer", async () => {
          await ctx.step("first", first);
          await ctx.step("hangs", () => new Promise(one), {
            timeoutMs: 1,
            maxAttempts: 2,
            backoff: { delayMs: 0 },
          });
        })
        .catch((error: unknown) => error instanceof StepTimeoutError),
    );

    expect([outcome.result, first.mock.calls.length]).toEqual([true, 1]);
    expect(task.facts.at(-1)).toMatchObject({
      name: "outer",
      type: FactType.FAILED,
      isUncertain: true,
    });
  });

  test("suspends the task for a long backoff, and the next try has the same key", async () => {
    const task = new SimulatedTask();
    const keys: string[] = [];
    const handler: TaskHandler = (_, ctx) =>
      ctx.step(
        "flaky",
        ({ idempotencyKey }) => keys.push(idempotencyKey) < 3 && failing(new Error("busy"))(),
        {
          backoff: { type: "fixed", delayMs: DAY_MS },
        },
      );

    expect(await task.attempt(handler)).toMatchObject({ suspension: { retries: ["flaky"] } });
    expect(await task.attempt(handler)).toMatchObject({ suspension: { retries: ["flaky"] } });
    expect(keys).toHaveLength(1);
    expect((await task.finish(handler)).status).toBe("completed");
    expect(keys).toEqual([keys[0], keys[0], keys[0]]);
  });
});

test("a snooze inside a step takes effect although it is caught, and discards the step", async () => {
  const task = new SimulatedTask();

  const result = await task.attempt((_, ctx) =>
    ctx.step("poll", () =>
      Promise.resolve()
        .then(() => ctx.snooze(500))
        .catch(one),
    ),
  );

  expect(result).toMatchObject({ kind: "suspended", suspension: { snoozeMs: 500 } });
  expect(result).not.toHaveProperty("suspension.knownEvents");
  expect(task.facts).toEqual([]);
});

test("a draining worker finishes its step, and hands the task back before the next", async () => {
  const task = new SimulatedTask();

  const result = await task.attempt(async (_, ctx) => {
    await ctx.step("a", () => (task.stopOrder.isDraining = true));
    await ctx.step("b", one);
  });

  expect(result).toMatchObject({ suspension: { snoozeMs: 0 } });
  expect(task.log).toEqual(["COMPLETED STEP a"]);
});

test("an abort reaches the step's signal and unwinds the handler, which can start nothing", async () => {
  const task = new SimulatedTask();
  const [reasons, fallback] = [vi.fn(), vi.fn()];

  const result = await task.attempt((_, ctx) =>
    ctx
      .step("a", ({ signal }) => {
        task.stopOrder.request("cancelled");
        reasons(signal.reason);
      })
      .catch(() => ctx.step("b", fallback))
      .catch(reasons),
  );

  expect(result.kind).toBe("handed-back");
  expect(reasons.mock.calls).toMatchObject([[{ reason: "cancelled" }], [{ reason: "cancelled" }]]);
  expect([fallback.mock.calls, task.facts]).toEqual([[], []]);
});

test.each([
  ["too_many_items", { failure: { retryable: false, error: { name: "TaskStoppedError" } } }],
  ["forbidden", { failure: { retryable: true } }],
])("a fact that is rejected with %s never reaches the handler", async (code, expected) => {
  const later = vi.fn();
  const task = new SimulatedTask({
    intercept: (request) =>
      request.kind === "record" && request.fact.sequence === 1 ? refusal(code) : undefined,
  });

  expect(await task.attempt((_, ctx) => ctx.step("a", one).then(later, later))).toMatchObject(
    expected,
  );
  expect(later).not.toHaveBeenCalled();
});

test("more parallel steps than a task may have are rejected before any runs", async () => {
  const work = vi.fn();

  const outcome = await new SimulatedTask().finish((_, ctx) =>
    Promise.all(Array.from({ length: 10_001 }, () => ctx.step("send", work))),
  );

  expect([outcome.status, work.mock.calls.length]).toEqual(["stopped", 0]);
});

test("resetAttempts resets the count only after progress, and a replay repeats no progress report", async () => {
  const task = new SimulatedTask();
  const handler = workflow(
    async (_, ctx) => {
      ctx.progress(10);
      await ctx.step("a", one);
      throw new Error("transient");
    },
    { resetAttempts: true },
  );

  expect(await task.attempt(handler)).toHaveProperty("failure.resetsAttempts", true);
  expect(await task.attempt(handler)).not.toHaveProperty("failure.resetsAttempts");
  expect(task.progress).toEqual([10]);
});

test("a rollback does not wait for the handler's own work after its last step", async () => {
  const task = new SimulatedTask();
  const undo = vi.fn();
  const handler: TaskHandler = async (_, ctx) => {
    await ctx.step("charge", () => "payment", { undo });
    if (!task.mesh.journal.isRollingBack) throw new NonRetryableError("sold out");
    await new Promise(one);
  };

  expect((await task.finish(handler)).status).toBe("rolled-back");
  expect(undo).toHaveBeenCalledExactlyOnceWith("payment", expect.anything());
});

test("inside a step, isLastAttempt is true in the last try", async () => {
  const seen: boolean[] = [];

  const outcome = await new SimulatedTask().finish(async (_, ctx) => {
    const giveUpLast = (): void => {
      seen.push(ctx.isLastAttempt);
      if (!ctx.isLastAttempt) throw new Error("busy");
    };
    await ctx.step("twice", giveUpLast, { maxAttempts: 2, backoff: { delayMs: DAY_MS } });
    await ctx.step("once", giveUpLast, ONCE);
    return ctx.isLastAttempt;
  });

  expect(outcome).toEqual({ status: "completed", result: false });
  expect(seen).toEqual([false, true, true]);
});
