// A workflow completes with the effects of an uninterrupted run, or stops with an error that names the remedy.
import { describe, expect, test, vi } from "vitest";
import { type HandlerContext, NonRetryableError } from "../../../src/worker/attempts/handler.js";
import { ThreadRuns } from "../../../src/worker/attempts/steps/thread-runs.js";
import { Prng } from "../raft/prng.js";
import { limiter } from "./limiter.js";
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

describe("a retry of the failed steps", () => {
  test("stops before a second loop gives an item the number of another", async () => {
    const { done, call } = service({ load1: 3 });
    const task = workflowTask(async (ctx) => {
      const loads = await Promise.allSettled(
        range(4).map((id) => ctx.step("load", () => call(`load${id}`))),
      );
      const loaded = range(4).filter((id) => loads[id]?.status === "fulfilled");
      for (const id of loaded) await ctx.step("send", () => call(`send${id}`));
      if (loaded.length < 4) throw new NonRetryableError("some loads failed");
    });
    await task.finish();

    expect(await task.retry({ failed: true })).toMatchObject(deadWith("--from-step 'load#2'"));
    expect(done.slice(3)).toEqual(["send0", "send2", "send3", "load1"]);
  });

  test("finishes the failed branches, or stops if a limiter encloses single steps", async () => {
    for (const seed of range(Number(process.env["RUNS"] ?? 30))) {
      const random = new Prng(seed);
      const [stages, items] = [["load", "draft", "mail"], range(random.between(2, 8))];
      const failures = range(2).map(
        () => [`${random.pick(stages)}${random.pick(items)}`, 1] as const,
      );
      const { done, call } = service(Object.fromEntries(failures));
      const [around, size] = [random.pick(["step", "branch", "nothing"]), random.between(1, 3)];
      const settlesAll = random.chance(0.5);
      const submitsAfter = random.pick(["load", "draft", "", ""]);
      const task = workflowTask(async (ctx, { io }) => {
        const limit = limiter(size);
        const within = (part: string) => (part === around ? limit : limiter(1));
        const branch = async (id: number) => {
          for (const stage of stages) {
            const act = () => io(random.between(1, 99)).then(() => (call(`${stage}${id}`), id));
            const result = await within("step")(() => ctx.step(stage, act, { maxAttempts: 1 }));
            if (result !== id) await ctx.step("wrong", () => call("wrong"));
            if (stage === submitsAfter) await ctx.submit("audit", id, { key: String(id) });
          }
        };
        const branches = items.map((id) => within("branch")(() => branch(id)));
        if (settlesAll) await Promise.allSettled(branches);
        await Promise.all(branches).catch(async (error: unknown) => {
          await ctx.step("alert", () => io(150));
          throw error;
        });
        await ctx.sleep("day", 5_000);
      });

      await task.finish();
      for (const _ of range(3))
        if (task.outcome?.kind !== "result") await task.retry({ failed: true });

      const subject = `seed ${seed}: ${around} ${size} ${settlesAll} ${submitsAfter} ${failures.join()} ${done.join()}`;
      const hasStopped = around === "step" && task.outcome?.kind !== "result";
      const all = stages.flatMap((stage) => items.map((id) => `${stage}${id}`));
      expect
        .soft(task.outcome, subject)
        .toMatchObject(hasStopped ? deadWith("--from-step 'load") : COMPLETED);
      expect
        .soft(done.toSorted(), subject)
        .toEqual(all.filter((one) => !hasStopped || done.includes(one)).toSorted());
    }
  });

  test("gives each item of a loop its own results, or stops", { timeout: 600_000 }, async () => {
    for (const seed of [
      ...range(Number(process.env["RUNS"] ?? 30)),
      61,
      181,
      303,
      493,
      777,
      3560,
    ]) {
      const random = new Prng(seed);
      const body = () =>
        range(random.between(1, 3)).map(() => random.pick(["log", "load", "send"]));
      const [stages, items] = [body(), range(random.between(2, 5))];
      const secondLoop = random.chance(0.3) ? ["file"] : [];
      const failures = range(random.between(1, 3)).map(
        () => [`${random.pick(items)}.${random.pick(range(stages.length))}`, 1] as const,
      );
      const { done, call } = service(Object.fromEntries(failures));
      const warns = random.chance(0.3);
      const task = workflowTask(async (ctx) => {
        const results: boolean[] = [];
        const step = async (name: string, key: string) =>
          results.push(key === (await ctx.step(name, () => (call(key), key), { maxAttempts: 1 })));
        const finished: number[] = [];
        for (const id of items) {
          try {
            for (const [index, name] of stages.entries()) await step(name, `${id}.${index}`);
            finished.push(id);
          } catch {
            if (warns) await ctx.step("warn", () => id);
          }
        }
        for (const name of secondLoop) for (const id of finished) await step(name, `${id}.file`);
        if (finished.length < items.length) throw new NonRetryableError("some items failed");
        await ctx.sleep("day", 5_000);
        return results.every(Boolean);
      });

      await task.finish();
      for (const _ of range(3))
        if (task.outcome?.kind !== "result") await task.retry({ failed: true });

      const subject = `seed ${seed}: ${stages.join()} ${secondLoop.join()} n${items.length} ${warns} ${failures.join(" ")}`;
      const mayStop = new Set(stages).size < stages.length || secondLoop.length > 0;
      // A second retried step can run before the replay shows that the first has shifted its number.
      const mayRepeat = failures.length > 1 && new Set(stages).size < stages.length;
      if (!mayRepeat || task.outcome?.kind === "result")
        expect.soft(done, subject).toEqual([...new Set(done)]);
      expect
        .soft(task.outcome, subject)
        .toMatchObject(
          mayStop && task.outcome?.kind !== "result" ? deadWith("--from-step") : { json: "true" },
        );
    }
  });

  test("keeps the fallbacks of a task that has died of something else", async () => {
    const { done, call, act } = service({ card1: 3, report: 3 });
    const task = workflowTask(async (ctx, { io }) => {
      for (const id of range(2)) await act(ctx, `card${id}`).catch(() => act(ctx, `invoice${id}`));
      await io(5).then(() => call("report"));
    });

    expect(await task.finish()).not.toHaveProperty("failedSteps");
    expect(await task.retry({ failed: true })).toMatchObject(COMPLETED);
    expect(done).toEqual(["card0", "invoice1", "report"]);
  });

  test.for([false, true])(
    "finishes the iterations that had failed (nested: %s)",
    async (isNested) => {
      const { done, call, act } = service({ load0: 6, load2: 3, send3: 3, load5: 3 });
      const loop = async (ctx: HandlerContext) => {
        const sent: number[] = [];
        for (const id of range(6)) {
          await ctx
            .step("load", () => call(`load${id}`))
            .then(() => ctx.step("send", () => (call(`send${id}`), id)))
            .then((result) => ctx.step("mark", () => result))
            .then(
              (result) => sent.push(result),
              () => undefined,
            );
        }
        if (sent.length === 6) return sent;
        await act(ctx, "alert");
        throw new NonRetryableError("some mails failed");
      };
      const task = workflowTask(async (ctx) => {
        const sent = await (isNested ? ctx.step("all", () => loop(ctx)) : loop(ctx));
        return ctx.sleep("day", 5_000).then(() => sent);
      });

      await task.finish();
      await task.retry({ failed: true });

      expect(await task.retry({ failed: true })).toMatchObject({ json: "[0,1,2,3,4,5]" });
      expect(done.filter((one) => one.startsWith("send"))).toHaveLength(6);
    },
  );

  test.for([
    ["all", Infinity],
    ["all", 3],
    ["allSettled", Infinity],
    ["allSettled", 3],
  ] as const)("sends each mail once after %s, %d at a time", async ([combinator, size]) => {
    const { done, act, call } = service({ card: 3, mail7: 3 });
    const task = workflowTask(async (ctx, { io }) => {
      await act(ctx, "card").catch(() => act(ctx, "invoice"));
      const limit = limiter(size);
      const send = (id: number) => io(200 + ((id * 137) % 300)).then(() => call(`mail${id}`));
      const sends = range(20).map((id) =>
        limit(() => ctx.step("send", () => send(id), { backoff: { delayMs: 1 } })),
      );
      try {
        const results = await (combinator === "all"
          ? Promise.all(sends)
          : Promise.allSettled(sends));
        if (results.some((one) => one?.status === "rejected")) throw new Error("some mails failed");
      } catch (error) {
        await ctx.step("alert", () => io(400));
        throw error;
      }
    });

    expect(await task.finish()).toMatchObject({ failedSteps: ["send#8"] });
    if (combinator === "all") expect(await task.retry()).toMatchObject(deadWith(" --failed"));
    expect(await task.retry({ failed: true })).toMatchObject(COMPLETED);
    expect(done.toSorted()).toEqual([
      "invoice",
      ...range(20)
        .map((id) => `mail${id}`)
        .toSorted(),
    ]);
    expect(task.notices).toEqual([]);
  });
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
