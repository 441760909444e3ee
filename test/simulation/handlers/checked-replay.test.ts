// A workflow completes with the effects of an uninterrupted run, or stops with an error that names the remedy.
import { describe, expect, test, vi } from "vitest";
import type { HandlerContext } from "../../../src/worker/attempts/handler.js";
import { ThreadRuns } from "../../../src/worker/attempts/steps/thread-runs.js";
import { limiter, moduleLimiter } from "./limiter.js";
import type { Process, SimulatedHandler, SimulatedTask } from "./simulated-task.js";
import { monotonicMs, startTimer } from "./virtual-clock.js";
import { COMPLETED, deadWith, service, workflowTask } from "./workflow-task.js";

vi.mock("../../../src/worker/attempts/real-time.js", () => import("./virtual-clock.js"));

const range = (length: number) => Array.from({ length }, (_, index) => index);

describe("a name that branches share", () => {
  /** `load` finishes in reverse order, and `enrich` in list order. */
  const letters =
    (stages: string[], suffix = (_id: number) => ""): SimulatedHandler =>
    async (ctx, { io }) => {
      const branch = async (id: number) => {
        const results: Record<string, number> = {};
        for (const stage of stages) {
          const ms = stage === "load" ? 50 - 10 * id : 100 * id;
          results[stage] = await ctx.step(stage + suffix(id), () => io(ms).then(() => id));
        }
        return results["draft"];
      };
      const drafts = await Promise.all(range(3).map(branch));
      await ctx.sleep("approval", 10_000);
      return drafts;
    };
  const [SHORT, LONG] = [
    ["load", "draft"],
    ["load", "enrich", "draft"],
  ];
  const OWN = { json: "[0,1,2]" };
  const deploy = (task: SimulatedTask, handler: SimulatedHandler) => {
    startTimer(5_000, () => (task.handler = handler));
    return task.finish();
  };
  const forgetCauses = ({ records }: SimulatedTask) =>
    startTimer(4_000, () =>
      records.push(...records.splice(0).filter(({ name }) => !name.includes(":causes:"))),
    );

  test.for([
    ["adds", SHORT, LONG],
    ["removes", LONG, SHORT],
  ] as const)(
    "stops the task if a deploy %s a step, until that is reverted",
    async ([, from, to]) => {
      const task = workflowTask(letters(from));

      expect(await deploy(task, letters(to))).toMatchObject(deadWith("Put the item's ID"));
      task.handler = letters(from);
      expect(await task.retry()).toMatchObject(OWN);
    },
  );

  test.for([
    ["adds a step to branches with IDs", SHORT, LONG, String],
    ["removes a step from branches with IDs", LONG, SHORT, String],
    ["adds a last step", SHORT, [...SHORT, "file"], undefined],
    ["removes the last step", [...SHORT, "file"], SHORT, undefined],
  ] as const)("continues without a restart if a deploy %s", async ([, from, to, suffix]) => {
    const task = workflowTask(letters([...from], suffix));

    expect(await deploy(task, letters([...to], suffix))).toMatchObject(OWN);
    expect([task.calls, task.notices]).toEqual([2, []]);
  });

  test.for(["-", ":"])(
    "is not recorded while all names differ, as with load%sa",
    async (separator) => {
      const task = workflowTask(letters(LONG, (id) => separator + "abc".charAt(id)));

      expect(await task.finish()).toMatchObject(OWN);
      expect(task.records.filter(({ name }) => name.includes(":causes:"))).toEqual([]);
    },
  );

  test("is not one that a loop repeats, alongside other work", async () => {
    const loops =
      (isNew: boolean) =>
      async (ctx: HandlerContext, { io }: Process) => {
        const step = (name: string, ms: number) => ctx.step(name, () => io(ms));
        const loop = async (name: string, ms: number) => {
          for (const _ of range(3))
            await step(name, ms).then(() => isNew && step(`log ${name}`, 5));
        };
        void ctx.waitForEvent("cancel");
        await Promise.all([loop("pages", 20), loop("users", 30)]);
        for (const _ of range(3)) await Promise.all([loop("parts", 5), step("slow", 90)]);
        await ctx.sleep("approval", 10_000);
      };
    const task = workflowTask(loops(false));

    expect(await deploy(task, loops(true))).toMatchObject(COMPLETED);
    expect([task.calls, task.notices]).toEqual([2, []]);
  });

  test.for([
    ["continues", SHORT, SHORT, OWN, []],
    ["stops after an added step", SHORT, LONG, deadWith("Put the item's ID"), []],
    ["is reported after a removed step", LONG, SHORT, COMPLETED, ["shared-name:draft"]],
  ] as const)("without recorded causes %s", async ([, from, to, outcome, notices]) => {
    const task = workflowTask(letters(from));
    forgetCauses(task);

    expect(await deploy(task, letters(to))).toMatchObject(outcome);
    expect(task.notices).toEqual(notices);
  });

  test("is reported in the first run if it follows I/O", async () => {
    const task = workflowTask(async (ctx, { io }) => {
      await Promise.all(range(3).map((id) => io(100 * id).then(() => ctx.step("draft", () => id))));
      for (const id of range(3)) await io(5).then(() => ctx.step("send", () => id));
    });

    expect(await task.finish()).toMatchObject(COMPLETED);
    expect(task.notices).toEqual(["shared-name:draft"]);
  });
});

describe("a limiter that tasks share", () => {
  function tasksOf(count: number, handler: (id: number) => SimulatedHandler, slots = Infinity) {
    const tasks: SimulatedTask[] = [];
    for (const id of range(count))
      tasks.push(Object.assign(workflowTask(handler(id), tasks[0]), { backoffMs: 1_100 }));
    const [first] = tasks as [SimulatedTask];
    first.worker.slots = slots;
    return { first, tasks, kinds: () => tasks.map(({ outcome }) => outcome?.kind) };
  }

  test.for([1, 4, 20])("survives backoffs, in the same runs, on %i slots", async (slots) => {
    const [limit, caught] = [limiter(3), vi.fn()];
    const { act, done } = service({ 0: 1, 1: 1, 2: 1 });
    const { first, tasks, kinds } = tasksOf(
      12,
      (id) => (ctx) => limit(() => act(ctx, String(id))).catch(caught),
      slots,
    );

    await first.finish();

    expect(kinds()).toEqual(tasks.map(() => "result"));
    expect([done.length, first.calls, caught.mock.calls]).toEqual([12, 1, []]);
    expect(first.slotMs).toBeLessThan(500);
  });

  test.for(["is cancelled in a backoff", "fails with queued steps", "has middleware"])(
    "is released by a task that %s",
    async (fault) => {
      const limit = limiter(1);
      const { act } = service({ "0a": fault.startsWith("fails") ? 3 : 1 });
      const { first, tasks } = tasksOf(
        3,
        (id) => (ctx) =>
          Promise.all(["a", "b", "c"].map((name) => limit(() => act(ctx, `${id}${name}`)))),
      );
      if (fault.includes("cancelled")) first.injectAt(500, "cancel");
      if (fault.includes("middleware")) first.middleware = [(_, __, next) => next()];

      await first.finish();

      expect(tasks.slice(1).map(({ outcome }) => outcome)).toMatchObject([COMPLETED, COMPLETED]);
      expect(monotonicMs()).toBeLessThan(10_000);
    },
  );

  test.for(["package", "bundle", "function", "detached function", "semaphore"])(
    "in a %s starts branches that repeat their first step",
    async (source) => {
      const [limiterOf, own] = [moduleLimiter(3), limiter(3)];
      const acquire = () =>
        new Promise<() => void>((grant) => void own(() => new Promise<void>(grant)));
      const { first, tasks } = tasksOf(3, (task) => async (ctx, process) => {
        // A second subscriber ends the asynchronous stack trace.
        const hide = (result: Promise<string>) => (void result.catch(String), result);
        const limit = (work: () => Promise<string>) => {
          if (source === "package") return hide(limiterOf(process)(work));
          if (source === "bundle") return hide(own(() => Promise.resolve().then(() => work())));
          if (source === "semaphore") return work();
          return source === "function" ? own(work) : hide(own(work));
        };
        const branch = async (id: number) => {
          const release = source === "semaphore" ? await acquire() : undefined;
          let owners = "";
          for (const page of range(3))
            owners += await ctx.step("fetch", () =>
              process.io(1 + (((task + id) * 31 + page * 17) % 90)).then(() => String(id)),
            );
          release?.();
          return owners;
        };
        const owners = await Promise.all(range(4).map((id) => limit(() => branch(id))));
        return ctx.sleep("day", 5_000).then(() => owners.join());
      });

      await first.finish();

      for (const { outcome, notices } of tasks) {
        const isRight = outcome?.kind === "result" && outcome.json === '"000,111,222,333"';
        const isReported = source === "detached function" && notices.includes("shared-name:fetch");
        expect(isRight || isReported, JSON.stringify(outcome)).toBe(true);
      }
    },
  );

  test("is not assumed, so a lost run stays silent alongside slow steps and I/O", async () => {
    const [{ act }, cleanUp] = [service({ fetch: 1 }), vi.fn()];
    const task = workflowTask(async (ctx, { io }) => {
      await act(ctx, "fetch", { backoff: { delayMs: 2_000 } }).finally(cleanUp);
      await io(3_000);
      await ctx.step("encode", () => io(100_000));
    });
    task.middleware = [(_, __, next) => next()];

    expect(await task.finish()).toMatchObject(COMPLETED);
    expect([task.calls, cleanUp.mock.calls.length]).toEqual([2, 1]);
  });

  test("is released by a task that is cancelled while it waits for its child", async () => {
    const limit = limiter(1);
    const { first, tasks } = tasksOf(2, (id) => (ctx) => limit(() => ctx.invoke("tool", id)));
    first.injectAt(500, "cancel");

    await first.finish();

    expect(tasks[1]?.outcome).toMatchObject(COMPLETED);
  });

  test("is released for a task that races its steps against an event", async () => {
    const [limit, { act }] = [limiter(1), service({ 0: 1 })];
    const { first, tasks } = tasksOf(
      2,
      (id) => (ctx) => Promise.race([ctx.waitForEvent("stop"), limit(() => act(ctx, String(id)))]),
      1,
    );
    first.injectAt(500, "cancel");

    await first.finish();

    expect(tasks[1]?.outcome).toMatchObject(COMPLETED);
  });

  test.for([
    [1_200, 10, 1_000],
    [100, 1_000_000, 67],
  ] as const)("of %i parked runs with %i characters each, keeps %i", ([count, length, kept]) => {
    const [thread, release] = [new ThreadRuns(), vi.fn()];
    for (const _ of range(count))
      thread.deactivate({ length, release, dueMs: -Infinity } as never, true);

    thread.onStall(Infinity);

    expect(release).toHaveBeenCalledTimes(kept);
  });
});

describe("an error outside steps", () => {
  function order(failingRead: number, ending = "throw") {
    const { done, act } = service();
    let reads = 0;
    const read = async ({ io }: Process) => {
      await io(5);
      if ((reads += 1) === failingRead) throw new Error("the database is unavailable");
    };
    const task = workflowTask(async (ctx, process) => {
      try {
        await read(process);
        await act(ctx, "charge");
        await read(process);
        await ctx.sleep("cooling-off", 10_000);
        await act(ctx, "ship");
      } catch (error) {
        await act(ctx, "refund");
        if (ending === "sleep") await ctx.sleep("later", 10_000);
        throw error;
      }
    });
    return { task, done };
  }

  test("stops the run that returns to the path which another has left", async () => {
    const { task, done } = order(3);

    expect(await task.finish()).toMatchObject(deadWith('ran step "refund" instead of reaching'));
    expect(await task.retry()).toMatchObject(deadWith("--from-step"));
    expect(done).toEqual(["charge", "refund"]);
  });

  test("gives a command that charges again before it ships", async () => {
    const { task, done } = order(3);
    const [, step] =
      /undid steps.*?--from-step '(.+?)'/.exec(JSON.stringify(await task.finish())) ?? [];

    task.records.length = task.records.findIndex(({ name }) => name === step);

    expect(await task.retry()).toMatchObject(COMPLETED);
    expect(done).toEqual(["charge", "refund", "charge", "ship"]);
  });

  test.for(["read", "step"])(
    "asks for a new task if a failed %s led to the refund of a child's charge",
    async (failing) => {
      let runs = 0;
      const task = workflowTask(async (ctx) => {
        try {
          if ((runs += 1) === 2 && failing === "read") throw new Error("unavailable");
          await ctx.submit("charge", null);
          await ctx.step("pack", () => null);
          await ctx.sleep("cooling-off", 10_000);
          await ctx.step("ship", () => Promise.reject(new Error("lost")));
        } catch (error) {
          await ctx.step("refund", () => null);
          throw error;
        }
      });
      await task.finish();

      const outcome = await task.retry();

      expect(outcome).toMatchObject(deadWith("undid a child's work, submit a new task"));
      expect(outcome).not.toMatchObject(deadWith("--from-step 'pack'"));
    },
  );

  test.for([
    [2, "throw"],
    [3, "sleep"],
  ] as const)("is reported if read %i fails and leads to a %s", async ([read, ending]) => {
    const { task } = order(read, ending);

    await task.finish();

    expect(task.notices).toEqual(["path-changed:refund"]);
  });

  test.for([
    [false, [2, 5, 8], "failure"],
    [true, [2, 5, 8, 9], "result"],
    [true, [2, 3, 4], "failure"],
  ] as const)(
    "with resetAttempts %s, in runs %j, ends in a %s",
    async ([resetAttempts, runs, kind]) => {
      const task: SimulatedTask = workflowTask(async (ctx) => {
        if (runs.some((run) => run === task.calls)) throw new Error("the database is unavailable");
        for (const _ of range(8)) await ctx.sleep("month", 10_000);
      });
      task.options = { resetAttempts };

      expect(await task.finish()).toMatchObject({ kind });
    },
  );
});

test("the replayed error of a nested step does not take another branch", async () => {
  class Declined extends Error {}
  const { done, act } = service();
  const task = workflowTask((ctx, { io }) =>
    ctx.step("pay", async () => {
      await ctx
        .step("card", () => Promise.reject(new Declined()), { maxAttempts: 1 })
        .catch((error: unknown) => act(ctx, error instanceof Declined ? "invoice" : "alert"));
      await io(1_000);
    }),
  );
  task.injectAt(500, "crash");

  expect(await task.finish()).toMatchObject(deadWith("registerErrors"));
  expect(done).toEqual(["invoice"]);
});
