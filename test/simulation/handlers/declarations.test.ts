// Tests `undo`, `ctx.invoke` and `ctx.patched` under the virtual clock.
import { describe, expect, test, vi } from "vitest";
import { ChildFailedError } from "../../../src/worker/attempts/handler.js";
import { limiter } from "./limiter.js";
import { CANCELLED, SimulatedTask } from "./simulated-task.js";
import { monotonicMs } from "./virtual-clock.js";
import { COMPLETED, deadWith, service, workflowTask } from "./workflow-task.js";

vi.mock("../../../src/worker/attempts/real-time.js", () => import("./virtual-clock.js"));

describe("undo", () => {
  function order(failures: Record<string, number> = {}, guard = () => false) {
    const { done, call, act } = service(failures);
    const task = workflowTask(async (ctx, { io }) => {
      if (guard()) return;
      await act(ctx, "book", { undo: () => call("unbook") });
      await act(ctx, "mail");
      const charge = async (signal: AbortSignal) => {
        await io(100);
        call("charge");
        await io(100);
        signal.throwIfAborted();
        return "payment";
      };
      await ctx.step("charge", charge, { undo: (payment) => call(`refund ${payment}`) });
      await ctx.sleep("cooling-off", 10_000);
      await act(ctx, "ship");
    });
    return { task, done };
  }
  const ROLLED_BACK = ["book", "mail", "charge", "refund payment", "unbook"];

  test("reverts a failed task, and a retry runs the undone steps again", async () => {
    const { task, done } = order({ ship: 6, unbook: 2 });

    expect(await task.finish()).toMatchObject(deadWith("ship failed"));
    expect(done.splice(0)).toEqual(ROLLED_BACK);
    expect(await task.retry()).toMatchObject(deadWith("ship failed"));
    expect(done.splice(0)).toEqual(["book", "charge", "refund payment", "unbook"]);
    expect(await task.retry()).toMatchObject(COMPLETED);
    expect([done, task.notices]).toEqual([["book", "charge", "ship"], ["undone-result:charge"]]);
  });

  test("leaves nothing booked or charged, whenever the task is cancelled", async () => {
    for (let atMs = 3; atMs < 260; atMs += atMs < 30 || atMs > 200 ? 1 : 40) {
      const { task, done } = order();
      task.injectAt(atMs, "cancel");

      expect(await task.finish()).toBe(CANCELLED);
      const expected = [[], ["book", "unbook"], ["book", "mail", "unbook"], ROLLED_BACK];
      expect(expected, `at ${atMs} ms`).toContainEqual(done);
    }
  });

  test("that fails is named, and a retry continues the rollback", async () => {
    const { task, done } = order({ "refund payment": 3 });
    task.injectAt(5_000, "cancel");

    expect(await task.finish()).toMatchObject(deadWith('the undo of step "charge" failed'));
    expect(await task.retry()).toBe(CANCELLED);
    expect(done.slice(3)).toEqual(["unbook", "refund payment"]);
  });

  test("reports a step whose worker was killed, even if the first report is lost", async () => {
    const { task, done } = order();
    task.lostError = "UndoFailedError";
    task.injectAt(150, "crash");
    task.injectAt(160, "cancel");

    expect(await task.finish()).toMatchObject(deadWith('"charge" was interrupted'));
    expect(await task.retry()).toBe(CANCELLED);
    expect(done).toEqual(["book", "mail", "charge", "unbook"]);
  });

  test("reports a step that the replay does not reach", async () => {
    const { task } = order({}, () => monotonicMs() > 1_000);
    task.injectAt(5_000, "cancel");

    expect(await task.finish()).toMatchObject(deadWith('step "charge" was not undone'));
  });

  test.for([{ key: "parcel" }, {}])(
    "replaces the child %j whose failure caused it",
    async (options) => {
      let count = 0;
      const task = workflowTask(async (ctx) => {
        const reservation = await ctx.step("reserve", () => (count += 1), {
          undo: () => undefined,
        });
        return ctx.invoke("ship", reservation, options);
      });
      task.isChildDead = (id) => task.childData.get(id) !== "3";

      await task.finish();
      await task.retry();

      expect(await task.retry()).toMatchObject({ json: "3" });
      expect([...task.childData.values()]).toEqual(["1", "2", "3"]);
    },
  );

  test.for([
    [1, false],
    [3, false],
    [1, true],
  ] as const)(
    "passes the calls that a deploy has added to %i branches (started: %s)",
    async ([length, hasStarted]) => {
      const { done, act, call } = service();
      const task = workflowTask(async (ctx) => {
        const isNew = monotonicMs() > 1_000;
        const branch = async (_: unknown, id: number) => {
          if (isNew) {
            await ctx.sleep(`pause${id}`, 100_000);
            await act(ctx, `audit${id}`);
            await ctx.waitForEvent(`approval${id}`);
            await ctx.invoke("check", id, { key: String(id) });
            await ctx.waitForChildren();
          }
          await act(ctx, `charge${id}`, { undo: () => call(`refund${id}`) });
        };
        await Promise.all(Array.from({ length }, branch));
        await ctx.sleep("cooling-off", 100_000);
      });
      if (hasStarted) task.injectAt(1_500, "crash");
      task.injectAt(5_000, "cancel");

      expect(await task.finish()).toBe(CANCELLED);
      expect(done.slice(length)).toEqual(["refund2", "refund1", "refund0"].slice(-length));
      expect(task.children.size).toBe(0);
    },
  );

  test("fails if it uses the result of a step that a deploy has added", async () => {
    const { done, act, call } = service();
    const task = workflowTask(async (ctx) => {
      const amount = monotonicMs() > 1_000 ? await ctx.step("price", () => 7) : 5;
      await act(ctx, "charge", { undo: () => call(`refund ${amount}`) });
      await ctx.sleep("cooling-off", 10_000);
    });
    task.injectAt(5_000, "cancel");

    expect(await task.finish()).toMatchObject(deadWith('needs the result of "price"'));
    expect(done).toEqual(["charge"]);
  });

  test("does not share the task's timeout with the other undos", async () => {
    const fences: number[] = [];
    const task = workflowTask(async (ctx, { io }) => {
      const undo = () => io(800).then(() => fences.push(ctx.fence));
      for (let id = 0; id < 5; id += 1) await ctx.step("book", () => id, { undo });
      await ctx.sleep("cooling-off", 10_000);
    });
    task.timeoutMs = 1_000;
    task.injectAt(5_000, "cancel");

    expect(await task.finish()).toBe(CANCELLED);
    expect([fences.length, new Set(fences).size]).toEqual([5, 5]);
  });

  test("that outlasts the task's timeout is named, and the others run", async () => {
    const { done, act, call } = service();
    const task = workflowTask(async (ctx, { io }) => {
      await act(ctx, "book", { undo: () => call("unbook") });
      await act(ctx, "charge", { undo: () => io(3_000) });
      await ctx.sleep("cooling-off", 10_000);
    });
    Object.assign(task, { timeoutMs: 2_000, maxAttempts: 1 }).injectAt(5_000, "cancel");

    expect(await task.finish()).toMatchObject(deadWith('the undo of step "charge" failed'));
    expect(done).toEqual(["book", "charge", "unbook"]);
  });

  describe("followed by a retry", () => {
    async function retried(label: (reservation: string) => unknown, step = 1) {
      const { done, call, act } = service({ charge: 3 });
      let count = 0;
      const task = workflowTask(async (ctx) => {
        const { id } = await ctx.step("reserve", () => ({ id: `R-${(count += step)}`, qty: 12 }), {
          undo: (reservation) => call(`release ${reservation.id}`),
        });
        await ctx.step("label", () => (call("label"), label(id)));
        await act(ctx, "charge");
      });
      task.lostError = "StaleResultError";
      await task.finish();
      await task.retry();
      return { task, done };
    }

    test("stops before a kept step hands on an undone result, until the operator confirms it", async () => {
      const { task, done } = await retried((id) => ({ url: `/labels/${id}.pdf` }));

      expect(task.outcome).toMatchObject(deadWith("--from-step 'label'"));
      expect(done.splice(0)).toEqual(["label", "release R-1", "release R-2"]);
      expect(await task.retry()).toMatchObject(COMPLETED);
      expect([done, task.notices]).toEqual([["charge"], ["kept-result:label"]]);
    });

    test.for([
      ["invoke", { key: "k" }],
      ["submit", { key: "k" }],
      ["submit", {}],
    ] as const)("stops if the child of %s %j has received one", async ([method, options]) => {
      const { done, call, act } = service({ charge: 3 });
      let count = 10;
      const task = workflowTask(async (ctx) => {
        const id = await ctx.step("reserve", () => (count += 1), {
          undo: (one) => call(`release ${one}`),
        });
        await ctx[method]("ship", { id }, options);
        await act(ctx, "charge");
      });
      await task.finish();

      expect(await task.retry()).toMatchObject(deadWith("--from-step 'reserve'"));
      expect(done).toEqual(["release 11", "release 12"]);
    });

    test("runs a failed step again that only other branches have followed", async () => {
      const [{ call }, held] = [service({ book1: 1 }), [] as string[]];
      const undo = (key: string) => held.splice(held.indexOf(key), 1);
      const task = workflowTask(async (ctx, { io }) => {
        const limit = limiter(2);
        const branch = async (id: number) => {
          for (const name of ["load", "book"]) {
            const act = () =>
              io(20 + id).then(
                () => (call(`${name}${id}`), held.push(`${name}${id}`), `${name}${id}`),
              );
            await ctx.step(name, act, { undo, maxAttempts: 1 });
          }
        };
        await Promise.all([0, 1, 2, 3].map((id) => limit(() => branch(id))));
      });
      await task.finish();

      expect(await task.retry()).toMatchObject(COMPLETED);
      expect([held.length, new Set(held).size]).toEqual([8, 8]);
    });

    test.for([
      ["all", "step3"],
      ["allSettled", "step3"],
      ["all", "step1"],
    ] as const)("does not pass a compensation after %s, named %s", async ([join, name]) => {
      const { done, call, act } = service({ step2: 3 });
      const task = workflowTask(async (ctx) => {
        await act(ctx, "step0", { undo: () => call("undo") });
        const steps = [act(ctx, "step1"), act(ctx, "step2")];
        try {
          if (join === "allSettled") await Promise.allSettled(steps);
          await Promise.all(steps);
        } catch (error) {
          await ctx.step(name, () => call("revert step1"));
          throw error;
        }
      });
      await task.finish();

      expect(await task.retry()).toMatchObject(deadWith("--from-step"));
      expect(done).toEqual(["step0", "step1", "revert step1", "undo", "step0", "undo"]);
    });

    test.for([
      ["reports a step that may have used one", () => ["R-10", 12], 1, ["kept-result:label"]],
      ["reports a result that is the same again", String, 0, ["undone-result:reserve"]],
    ] as const)("%s", async ([, label, step, notices]) => {
      const { task } = await retried(label, step);

      expect([task.outcome, task.notices]).toMatchObject([COMPLETED, notices]);
    });
  });

  test("can use the limiter of the steps", async () => {
    const [{ done, act, call }, limit] = [service({ ship: 3 }), limiter(1)];
    const undo = () => limit(() => Promise.resolve("refund").then(call));
    const task = workflowTask(async (ctx) => {
      await limit(() => act(ctx, "charge", { undo }));
      await limit(() => act(ctx, "ship"));
    });

    expect(await task.finish()).toMatchObject(deadWith("ship failed"));
    expect(done).toEqual(["charge", "refund"]);
  });

  test("is rejected where it could not run", async () => {
    const { done, act } = service();
    const undo = () => undefined;
    const nested = workflowTask((ctx) => ctx.step("pay", () => act(ctx, "charge", { undo })));
    expect(await nested.finish()).toMatchObject(deadWith('move it to step "pay"'));
    const plain = new SimulatedTask((ctx) => act(ctx, "charge", { undo }));
    expect(await plain.finish()).toMatchObject(deadWith("workflow()"));
    expect(done).toEqual([]);
  });
});

describe("ctx.invoke", () => {
  test("makes no request for an earlier child in a replay", async () => {
    const counts: number[] = [];
    const task: SimulatedTask = workflowTask(async (ctx) => {
      counts.push(task.requests.splice(0).length);
      let sum = 0;
      for (let turn = 1; turn <= 30; turn += 1) sum += Number(await ctx.invoke("tool", turn));
      return sum;
    });
    task.hasBusyWorkers = true;

    expect(await task.finish()).toMatchObject({ json: "465" });
    expect(counts).toHaveLength(31);
    expect(new Set(counts.slice(2)).size).toBe(1);
  });

  test("checks parallel children together", async () => {
    const ids = Array.from({ length: 50 }, (_, id) => id);
    const task = workflowTask((ctx) => Promise.all(ids.map((id) => ctx.invoke("tool", id))));
    task.hasBusyWorkers = true;

    expect(await task.finish()).toMatchObject({ json: JSON.stringify(ids) });
    expect(task.requests.filter((kind) => kind === "outcomes").length).toBeLessThan(4);
  });

  test("keeps a failure that the handler has caught, and asks again after one that it has not", async () => {
    const task = workflowTask(async (ctx) => [
      await ctx
        .invoke("tool", 1)
        .catch((error: unknown) => error instanceof ChildFailedError && error.status),
      await ctx.invoke("tool", 2),
    ]);
    task.isChildDead = () => true;

    expect(await task.finish()).toMatchObject(deadWith('of type "tool" is dead'));
    task.isChildDead = () => false;
    expect(await task.retry({ failed: true })).toMatchObject({ json: '["dead",2]' });
  });
});

describe("ctx.patched", () => {
  test.for([
    [0, [1, 2, 3, 4, 5, 6, 7, 8]],
    [55_000, [7, 8]],
  ] as const)("deployed after %i ms is true in the months %j", async ([atMs, months]) => {
    const receipts: number[] = [];
    const task = workflowTask(async (ctx) => {
      for (let month = 1; month <= 8; month += 1) {
        await ctx.step("charge", () => month);
        if (monotonicMs() >= atMs && ctx.patched("receipt"))
          await ctx.step("receipt", () => receipts.push(month));
        await ctx.sleep("month", 10_000);
      }
    });

    expect(await task.finish()).toMatchObject(COMPLETED);
    expect(receipts).toEqual(months);
  });

  test("is decided for each branch", async () => {
    const task = workflowTask(async (ctx) => {
      const branch = async (id: number) => {
        await ctx.sleep("wait", id * 10_000);
        const isNew = monotonicMs() > 25_000 && ctx.patched("check");
        if (isNew) await ctx.step("check", () => id);
        return [await ctx.step("draft", () => id), isNew].join();
      };
      return (await Promise.all([4, 1, 3, 2].map(branch))).join(" ");
    });

    expect(await task.finish()).toMatchObject({ json: '"4,true 1,false 3,true 2,false"' });
  });
});
