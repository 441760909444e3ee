// Programs that could complete with a wrong result. Each must be right, or stop with its remedy.
import { setImmediate as io } from "node:timers/promises";
import { expect, onTestFinished, test, vi } from "vitest";
import { CallKind, FactType } from "../../../src/gen/mesh/v1/workflow.js";
import { NonRetryableError, type StepOptions, workflow } from "../../../src/sdk/worker/index.js";
import { MemoryTask } from "../../../src/sdk/worker/memory-task.js";
import type { TaskHandler } from "../../../src/worker/attempts/handler.js";
import {
  childIdOf,
  idempotencyKeyOf,
  shorten,
} from "../../../src/worker/attempts/workflow/names.js";
import { SimulatedTask, TASK_ID } from "./simulated-task.js";

const DAY_MS = 86_400_000;
const stoppedBy = (remedy: string) => ({
  status: "stopped",
  message: expect.stringContaining(remedy) as unknown,
});

/** A provider that acts once for each idempotency key. */
class Provider {
  readonly actions: string[] = [];
  readonly #keys = new Set<string>();

  step(action: string) {
    return ({ idempotencyKey }: { idempotencyKey: string }): string => {
      if (!this.#keys.has(idempotencyKey)) this.actions.push(action);
      this.#keys.add(idempotencyKey);
      return action;
    };
  }

  undo(action: string): StepOptions {
    return { undo: (_, step) => this.step(action)(step) };
  }
}

test("a rollback stops at a step that declares nothing, and continues once a deploy has declared it", async () => {
  const [task, provider] = [new SimulatedTask(), new Provider()];
  const order =
    (ship: StepOptions): TaskHandler =>
    async (_, ctx) => {
      await ctx.step("charge", provider.step("charge"), provider.undo("refund"));
      await ctx.step("ship", provider.step("ship"), ship);
      await ctx.waitForEvent("delivered");
    };
  await task.attempt(order({}));
  task.cancel();

  expect(await task.finish(order({}))).toEqual(stoppedBy("declares no undo"));
  expect(provider.actions).toEqual(["charge", "ship"]);
  task.mesh.decide(FactType.RETRIED);
  expect((await task.finish(order(provider.undo("recall")))).status).toBe("rolled-back");
  expect(provider.actions).toEqual(["charge", "ship", "recall", "refund"]);
});

test("a loop over rows that it reads outside a step is stopped, and ctx.each sends every row", async () => {
  const sendAll = async (useEach: boolean) => {
    const unsent = new Set([1, 2, 3, 4]);
    const flaky = new Set([2]);
    const outcome = await new SimulatedTask().finish(async (_, ctx) => {
      const send = async (row: number): Promise<void> => {
        if (flaky.delete(row)) throw new Error("connection lost");
        await ctx.step("send", () => unsent.delete(row));
      };
      const rows = await io([...unsent]);
      if (useEach) await ctx.each("rows", rows, { key: (row) => row }, send);
      else for (const row of rows) await send(row);
    });
    return { ...outcome, unsent: unsent.size };
  };

  expect(await sendAll(false)).toMatchObject(stoppedBy("ctx.each"));
  expect(await sendAll(true)).toMatchObject({ status: "completed", unsent: 0 });
});

test("children for rows that change between attempts are never dropped or repeated", async () => {
  const task = new SimulatedTask();
  const unmarked = new Set([1, 2, 3, 4]);
  const handler =
    (hasKeys: boolean): TaskHandler =>
    async (_, ctx) => {
      for (const row of await io([...unmarked])) {
        await ctx.submit("child", row, hasKeys ? { key: `${row}` } : {});
        if (row === 3 && !hasKeys) throw new Error("connection lost");
        unmarked.delete(row);
      }
    };
  await task.attempt(handler(false));
  unmarked.clear();
  unmarked.add(4).add(3);

  expect(await task.finish(handler(false))).toEqual(stoppedBy("give each child a key"));
  task.mesh.decide(FactType.RETRIED);
  expect(await task.finish(handler(true))).toEqual(stoppedBy("--not-done"));
  task.mesh.decide(FactType.RESOLVED_NOT_DONE, { kind: CallKind.SUBMIT, name: "child" });
  expect((await task.finish(handler(true))).status).toBe("completed");
  expect(task.children).toEqual([1, 2, 3, 4]);
});

test("a deploy that renames a step with an undo stops the task until the step is resolved", async () => {
  const [task, provider] = [new SimulatedTask(), new Provider()];
  const order =
    (name: string): TaskHandler =>
    async (_, ctx) => {
      const payment = await ctx.step(name, provider.step("charge"), provider.undo("refund"));
      await ctx.sleep("day", DAY_MS);
      return payment;
    };
  await task.attempt(order("bill"));

  expect(await task.finish(order("invoice"))).toEqual(
    stoppedBy(`taskmesh resolve ${TASK_ID} 'invoice'`),
  );
  task.mesh.decide(
    FactType.RESOLVED_DONE,
    { kind: CallKind.STEP, name: "invoice", isInserted: true },
    '"old"',
  );
  expect(await task.finish(order("invoice"))).toEqual({ status: "completed", result: "old" });
  expect(provider.actions).toEqual(["charge"]);
});

test("patched skips a new step only for the iterations that a task has passed", async () => {
  const [task, provider] = [new SimulatedTask(), new Provider()];
  const monthly = (isNew: boolean) =>
    workflow(async (_, ctx) => {
      for (const month of [1, 2]) {
        if (isNew && ctx.patched("fee"))
          await ctx.step("fee", provider.step(`fee ${month}`), { final: true });
        await ctx.sleep("month", DAY_MS);
      }
    });
  await task.attempt(monthly(false));

  expect((await task.finish(monthly(true))).status).toBe("completed");
  expect(provider.actions).toEqual(["fee 2"]);
});

test("a cancellation finishes a step whose worker was killed, and then undoes it", async () => {
  const provider = new Provider();
  const task = new SimulatedTask({ crashAt: (writes) => (writes === 2 ? "before" : undefined) });
  const order: TaskHandler = async (_, ctx) => {
    await ctx.step("charge", provider.step("charge"), provider.undo("refund"));
    await ctx.step("ship", provider.step("ship"), { final: true });
  };
  await task.attempt(order);
  task.cancel();

  expect((await task.finish(order)).status).toBe("rolled-back");
  expect(provider.actions).toEqual(["charge", "refund"]);
});

test("a loop that skips its sleep by the clock is stopped, and sleepUntil is on time", async () => {
  const remind = async (useSleepUntil: boolean) => {
    const task = new SimulatedTask();
    const startMs = Date.now();
    const days: number[] = [];
    const outcome = await task.finish(async (_, ctx) => {
      for (const day of [1, 2, 3]) {
        const leftMs = startMs + day * DAY_MS - Date.now();
        if (useSleepUntil) await ctx.sleepUntil("until", new Date(startMs + day * DAY_MS));
        else if (leftMs > 1_000) await ctx.sleep("until", leftMs);
        await ctx.step("remind", () => days.push(Math.round((Date.now() - startMs) / DAY_MS)));
      }
    });
    return { ...outcome, days };
  };
  // The handler's clock follows the skips of the mesh's.
  let skippedMs = 0;
  const { now } = Date;
  const waitOut = vi.spyOn(MemoryTask.prototype, "waitOut");
  waitOut.mockImplementation(function (this: MemoryTask, { snoozeMs = 0 }) {
    skippedMs += snoozeMs;
    this.skip(snoozeMs);
  });
  vi.spyOn(Date, "now").mockImplementation(() => now() + skippedMs);
  onTestFinished(() => void vi.restoreAllMocks());

  expect(await remind(false)).toMatchObject({ ...stoppedBy("ctx.sleepUntil"), days: [1] });
  expect(await remind(true)).toMatchObject({ status: "completed", days: [1, 2, 3] });
});

test("a retry after a failed undo finishes the rollback, and only the next one charges again", async () => {
  const [task, provider] = [new SimulatedTask(), new Provider()];
  const world = { canRefund: false, isSoldOut: true };
  const order: TaskHandler = async (_, ctx) => {
    await ctx.step("charge", provider.step("charge"), {
      maxAttempts: 1,
      undo: (_result, step) =>
        world.canRefund ? provider.step("refund")(step) : Promise.reject(new Error("down")),
    });
    if (world.isSoldOut) throw new NonRetryableError("sold out");
  };

  expect(await task.finish(order)).toEqual(stoppedBy("undo:charge"));
  Object.assign(world, { canRefund: true, isSoldOut: false });
  task.mesh.decide(FactType.RETRIED);
  expect((await task.finish(order)).status).toBe("rolled-back");
  task.mesh.decide(FactType.RETRIED);
  expect((await task.finish(order)).status).toBe("completed");
  expect(provider.actions).toEqual(["charge", "refund", "charge"]);
});

test("a retry of ctx.each repeats only the failed item, which keeps its own result", async () => {
  const task = new SimulatedTask();
  const down = new Set(["a"]);
  const sent: string[] = [];
  const handler: TaskHandler = (_, ctx) =>
    ctx.each("users", ["a", "b"], { key: (user) => user }, async (user) => {
      const draft = await ctx.step("draft", () =>
        down.has(user) ? Promise.reject(new NonRetryableError("down")) : user,
      );
      return ctx.step("send", () => (sent.push(draft), draft));
    });

  expect((await task.finish(handler)).status).toBe("dead");
  down.clear();
  task.mesh.decide(FactType.RETRIED);
  expect(await task.finish(handler)).toEqual({ status: "completed", result: ["a", "b"] });
  expect(sent).toEqual(["b", "a"]);
});

test("branches that share a name cannot swap its results in a retry after a rollback", async () => {
  const [task, provider] = [new SimulatedTask(), new Provider()];
  const orders =
    (items: string[], declined?: string): TaskHandler =>
    (_, ctx) =>
      Promise.all(
        items.map(async (item) => {
          await ctx.step(`charge ${item}`, provider.step("charge"), provider.undo("refund"));
          const send =
            item === declined
              ? () => Promise.reject(new NonRetryableError("no"))
              : provider.step(`send ${item}`);
          await ctx.step<unknown>("send", send, { undo: "none" });
        }),
      );
  expect((await task.finish(orders(["a", "b"], "b"))).status).toBe("rolled-back");
  task.mesh.decide(FactType.RETRIED);

  expect(await task.finish(orders(["b", "a"]))).toEqual(stoppedBy("may have reordered"));
  expect(provider.actions.filter((action) => action.startsWith("send"))).toEqual(["send a"]);
});

test("an unfinished item that has left its list stops the task", async () => {
  const unsent = new Set([1, 2]);

  const outcome = await new SimulatedTask().finish((_, ctx) =>
    ctx.each("rows", unsent, { key: (row) => row }, async (row) => {
      await ctx.step("send", () => unsent.delete(row));
      await ctx.sleep("day", DAY_MS);
    }),
  );

  expect(outcome).toEqual(stoppedBy('"rows/1" is unfinished, but has left the list'));
});

test("a renamed step that has lost its undo keeps the task from completing", async () => {
  const [task, provider] = [new SimulatedTask(), new Provider()];
  const order =
    (name: string, options: StepOptions): TaskHandler =>
    async (_, ctx) => {
      await ctx.step(name, provider.step("charge"), options);
      await ctx.sleep("day", DAY_MS);
    };
  await task.attempt(order("bill", provider.undo("refund")));

  expect(await task.finish(order("charge", {}))).toEqual(stoppedBy("may have happened twice"));
  task.mesh.decide(FactType.RESOLVED_NOT_DONE, { kind: CallKind.STEP, name: "bill" });
  expect((await task.finish(order("charge", {}))).status).toBe("completed");
});

test.each([true, false])(
  "a caught timeout of a step with an undo stops the task (fallback: %s)",
  async (hasFallback) => {
    const [task, provider] = [new SimulatedTask(), new Provider()];
    const order: TaskHandler = (_, ctx) =>
      ctx
        .step("charge", () => new Promise(() => undefined), {
          ...provider.undo("refund"),
          timeoutMs: 1,
          maxAttempts: 1,
        })
        .catch(() => hasFallback && ctx.step("invoice", provider.step("invoice"), { final: true }));

    expect(await task.finish(order)).toEqual(stoppedBy("may have taken effect"));
    expect(provider.actions).toEqual([]);
    task.mesh.decide(FactType.RESOLVED_NOT_DONE, { kind: CallKind.STEP, name: "charge" });
    expect((await task.finish(order)).status).toBe("completed");
  },
);

test("a step cannot take the result of a nested step with the same full name", async () => {
  const outcome = await new SimulatedTask().finish(async (_, ctx) => {
    await ctx.step("a", () => ctx.step("b", () => "nested"));
    await ctx.sleep("day", DAY_MS);
    return ctx.step("a/b", () => "outer");
  });

  expect(outcome).toEqual(stoppedBy("rename one of them"));
});

test("every step has a key, and keys, long names and keyed children are those of 0.6.0", async () => {
  const { result } = await new SimulatedTask().finish(async (_, ctx) => [
    await ctx.step("charge", (step) => step.idempotencyKey),
    (await ctx.submit("resize", null, { key: "a" })).id,
  ]);

  expect(result).toEqual([
    idempotencyKeyOf(TASK_ID, "charge", ""),
    childIdOf(TASK_ID, "resize", "key a"),
  ]);
  expect(result).toEqual(["7a0ba06d-26f7-44d4-885c-245bd83bb5de", "01ARZ3NDEKWAP9WM1NA27B0NBW"]);
  expect(shorten("n".repeat(257))).toBe(`${"n".repeat(200)}~_1fMfB72`);
});
