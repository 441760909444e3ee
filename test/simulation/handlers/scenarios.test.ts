// Tests fixed handlers with native timers, deploys and step options, under the virtual clock.
import { AsyncLocalStorage } from "node:async_hooks";
import { describe, expect, test, vi } from "vitest";
import { type HandlerContext, StepTimeoutError } from "../../../src/worker/attempts/handler.js";
import { registerErrors } from "../../../src/worker/attempts/steps/step-errors.js";
import { type SimulatedHandler, SimulatedTask } from "./simulated-task.js";
import { monotonicMs, sleep, startTimer } from "./virtual-clock.js";

vi.mock("../../../src/worker/attempts/real-time.js", () => import("./virtual-clock.js"));

const HOUR_MS = 3_600_000;
const hang = () => new Promise<never>(() => undefined);

/** Returns a function that runs a named step, and the names of the steps that have run. */
function stepRecorder() {
  const done: string[] = [];
  const act = (ctx: HandlerContext, name: string) => ctx.step(name, () => done.push(name));
  return { done, act };
}

function failsTimes(times: number, error: () => Error = () => new Error("failed")) {
  const run = vi.fn(() => {
    if (run.mock.calls.length <= times) throw error();
    return "ok";
  });
  return run;
}

describe("a race against a native timer", () => {
  test.for([0, 3_000])("keeps its winner, with %i ms of I/O before the next step", async (ioMs) => {
    const { done, act } = stepRecorder();
    const task = new SimulatedTask(async (ctx, { native }) => {
      const isLate = await Promise.race([
        ctx.step("check", () => native(2_000)),
        native(500).then(() => true),
      ]);
      if (ioMs > 0) await native(ioMs);
      await act(ctx, isLate === true ? "refund" : "ship");
      await ctx.sleep("nap", 10_000);
    });

    expect(await task.finish()).toMatchObject({ kind: "result" });
    expect(done).toEqual(["refund"]);
  });

  test.for(["requests", "responses"])(
    "keeps its winner whenever the mesh's %s stall",
    async (target) => {
      for (const checkMs of [300, 2_000]) {
        for (let fromMs = 0; fromMs < 4_000; fromMs += 200) {
          const { done, act } = stepRecorder();
          const task = new SimulatedTask(async (ctx, { native }) => {
            const check = ctx.step("check", () => native(checkMs));
            const isLate = await Promise.race([check, native(1_000).then(() => true)]);
            await native(2_000);
            await act(ctx, isLate === true ? "refund" : "ship");
            await ctx.sleep("nap", 10_000);
          });
          task.outage = { fromMs, toMs: fromMs + 2_500, target };

          expect(await task.finish()).toMatchObject({ kind: "result" });
          expect(done, `${checkMs} ms, stalled from ${fromMs} ms`).toHaveLength(1);
        }
      }
    },
  );

  test.for([2_000, HOUR_MS])("ends a wait after %i ms, without holding a slot", async (ms) => {
    const task = new SimulatedTask((ctx, { native }) =>
      Promise.race([ctx.waitForEvent("approval"), native(ms)]),
    );
    task.maxMs = 2 * HOUR_MS;

    expect(await task.finish()).toMatchObject({ kind: "result" });
    expect(task.finishedAtMs - ms).toBeLessThan(100);
    expect(task.slotMs).toBeLessThan(100);
    expect(task.calls).toBe(1);
  });

  test("restarts the timer if the worker exits", async () => {
    const task = new SimulatedTask((ctx, { native }) =>
      Promise.race([ctx.waitForEvent("approval"), native(2_000)]),
    );
    task.injectAt(1_000, "crash");

    expect(await task.finish()).toMatchObject({ kind: "result" });
  });

  test("ends a loop of sleeps", async () => {
    const task = new SimulatedTask(async (ctx, { native }) => {
      const limit = native(5_000).then(() => true);
      for (let round = 0; !(await Promise.race([limit, ctx.sleep(`poll ${round}`, 1_000)]));)
        round += 1;
    });

    expect(await task.finish()).toMatchObject({ kind: "result" });
    expect(task.finishedAtMs).toBeLessThan(20_000);
  });
});

describe("a deadline that is checked instead of raced", () => {
  function withDeadline(
    ms: number,
    work: (...parts: [...Parameters<SimulatedHandler>, () => boolean]) => Promise<string>,
  ) {
    const { done, act } = stepRecorder();
    const task = new SimulatedTask(async (ctx, process) => {
      let isLate = false;
      void process.native(ms).then(() => (isLate = true));
      await act(ctx, await work(ctx, process, () => isLate));
      await ctx.sleep("nap", 10_000);
      await ctx.sleep("another", 10_000);
    });
    return { done, task };
  }

  test.for([
    [1_500, "refund"],
    [100, "ship"],
  ] as const)("keeps its branch after a step of %i ms", async ([ms, branch]) => {
    const { done, task } = withDeadline(400, async (ctx, { native }, isLate) => {
      await ctx.step("check", () => native(ms));
      return isLate() ? "refund" : "ship";
    });

    expect(await task.finish()).toMatchObject({ kind: "result" });
    expect(done).toEqual([branch]);
  });

  test("exits a loop of steps at the same iteration in a replay", async () => {
    const polls: number[] = [];
    const { done, task } = withDeadline(1_500, async (ctx, { native }, isLate) => {
      for (let round = 0; !isLate(); round += 1) {
        await ctx.step(`poll ${round}`, () => (polls.push(round), native(1_000)));
        if (round === 3) return "ship";
      }
      return "refund";
    });

    expect(await task.finish()).toMatchObject({ kind: "result" });
    expect([polls, done]).toEqual([[0, 1], ["refund"]]);
  });

  test.for([0, 50])("stops the retries of a helper with a backoff of %i ms", async (backoffMs) => {
    const card = failsTimes(2);
    const { done, task } = withDeadline(1_200, async (ctx, { native }, isLate) => {
      while (!isLate()) {
        if (await ctx.step("card", () => native(700).then(card)).catch(() => false)) return "ship";
        if (backoffMs > 0 && !isLate()) await native(backoffMs);
      }
      return "invoice";
    });

    expect(await task.finish()).toMatchObject({ kind: "result" });
    expect(card).toHaveBeenCalledTimes(2);
    expect(done).toEqual(["invoice"]);
  });
});

describe("an error that loses its class in a replay", () => {
  class Unregistered extends Error {}

  test.for([
    ["an unregistered class", () => new Unregistered()],
    ["a plain object", () => ({ code: "card" }) as never],
  ] as const)("fails the attempt before another branch is taken: %s", async ([, error]) => {
    const { done, act } = stepRecorder();
    const task = new SimulatedTask(async (ctx) => {
      await ctx.step("card", failsTimes(1, error)).catch((thrown: unknown) => {
        return act(ctx, (thrown as object).constructor === Error ? "cancel" : "invoice");
      });
      await ctx.sleep("nap", 1_000);
    });

    expect(await task.finish()).toHaveProperty(
      "failure.error.message",
      expect.stringMatching(/"cancel" instead of step "invoice".*registerErrors/),
    );
    expect(done).toEqual(["invoice"]);
  });

  test("does not make a retry helper run the step again", async () => {
    const { done, act } = stepRecorder();
    const card = failsTimes(1, () => new Unregistered());
    const task = new SimulatedTask(async (ctx, { native }) => {
      let result: unknown;
      for (
        let attemptsLeft = 5;
        attemptsLeft > 0 && result !== "ok" && !(result instanceof Unregistered);
        attemptsLeft--
      ) {
        await native(100);
        result = await ctx.step("card", card).catch((thrown: unknown) => thrown);
      }
      await act(ctx, result === "ok" ? "ship" : "invoice");
      await ctx.sleep("nap", 1_000);
    });

    expect(await task.finish()).toMatchObject({ kind: "result" });
    expect(card).toHaveBeenCalledOnce();
    expect(done).toEqual(["invoice"]);
  });
});

describe("the marker of a native timer", () => {
  const markersOf = ({ records }: SimulatedTask) =>
    records.filter(({ name }) => name.startsWith("taskmesh:"));

  /** The timer wins, and the sleep forces a replay. */
  function refundTask(refund: (ctx: HandlerContext) => Promise<unknown>) {
    return new SimulatedTask(async (ctx, { native }) => {
      const check = ctx.step("check", () => native(2_000));
      if (await Promise.race([check, native(500).then(() => true)])) await refund(ctx);
      else await ctx.submit("ship");
      await ctx.sleep("nap", 10_000);
    });
  }

  test.for<[string, (ctx: HandlerContext) => Promise<unknown>]>([
    ["step", (ctx) => ctx.step("refund", () => 1)],
    ["sleep", (ctx) => ctx.sleep("refund", 10)],
    ["submit", (ctx) => ctx.submit("refund")],
  ])("fails the attempt if it cannot be stored, and a %s cannot catch that", async ([, refund]) => {
    const caught = vi.fn();
    const task = refundTask((ctx) => refund(ctx).catch(caught));
    task.rejectWrite = ({ name }) => (name === "taskmesh:timers:1" ? "no_leader" : undefined);

    expect(await task.finish()).toMatchObject({ kind: "result" });
    expect(task.history[0]).toMatchObject({ failure: { retryable: true } });
    expect(caught).not.toHaveBeenCalled();
    expect([...task.children.keys()]).toEqual(["ship #1"]);
  });

  test("names the remedy if the task has reached its step limit", async () => {
    const task = refundTask((ctx) => ctx.submit("refund"));
    task.rejectWrite = ({ name }) => (name === "taskmesh:timers:1" ? "too_many_items" : undefined);

    const outcome = await task.finish();

    expect(outcome).toHaveProperty("failure.retryable", false);
    expect(outcome).toHaveProperty(
      "failure.error.message",
      expect.stringMatching(/native timer.*inside a step/),
    );
    expect(task.children.size).toBe(0);
  });

  test("is not stored for calls that follow I/O", async () => {
    const task = new SimulatedTask((ctx, { io }) =>
      Promise.all([1, 2, 3, 4].map((ms) => io(ms).then(() => ctx.submit("child")))),
    );

    expect(await task.finish()).toMatchObject({ kind: "result" });
    expect(markersOf(task)).toEqual([]);
  });

  test("is not stored for a timer that has no rival", async () => {
    const task = new SimulatedTask(async (ctx, { native }) => {
      await ctx.step("cache", failsTimes(1)).catch(() => native(10));
      for (const child of [1, 2, 3]) await ctx.submit("child", child);
      await ctx.sleep("nap", 1_000);
    });

    expect(await task.finish()).toMatchObject({ kind: "result" });
    expect(markersOf(task).map(({ name }) => name)).toEqual([
      "taskmesh:failed:1:cache",
      "taskmesh:caught:1:cache",
    ]);
  });
});

describe("middleware that holds a connection", () => {
  type Query = (ms?: number) => Promise<void>;

  /** A query fails unless the connection of its async context is open from its start to its end. */
  function taskWithConnection(handler: (ctx: HandlerContext, query: Query) => Promise<unknown>) {
    const connections = new AsyncLocalStorage<{ isOpen: boolean }>();
    const task = new SimulatedTask((ctx, { native }) =>
      handler(ctx, async (ms = 3_000) => {
        await native(ms);
        if (connections.getStore()?.isOpen !== true) throw new Error("the connection is closed");
      }),
    );
    task.middleware = [
      (_task, _ctx, next) => {
        const connection = { isOpen: true };
        return connections.run(connection, next).finally(() => (connection.isOpen = false));
      },
    ];
    task.sendEventAt(60_000, "reply");
    return task;
  }

  test.for<[string, Parameters<typeof taskWithConnection>[0]]>([
    [
      "before a wait is awaited",
      async (ctx, query) => {
        const reply = ctx.waitForEvent("reply");
        await query();
        await ctx.step("save", query);
        await reply;
      },
    ],
    [
      "after a wait has lost a race",
      async (ctx, query) => {
        await Promise.race([ctx.waitForEvent("never").then(() => 1), ctx.sleep("limit", 60_000)]);
        await query();
        await ctx.step("save", query);
      },
    ],
    [
      "that is short and parallel to a wait",
      (ctx, query) => Promise.all([ctx.waitForEvent("reply"), query(400).then(() => 1)]),
    ],
  ])("keeps it open during I/O %s, and still frees the slot", async ([, handler]) => {
    const task = taskWithConnection(handler);

    await task.finish();

    expect(task.history.map(({ kind }) => kind)).toEqual(["suspended", "result"]);
    expect(task.slotMs).toBeLessThan(10_000);
  });

  test("does not delay the suspension of a sequential wait", async () => {
    const task = taskWithConnection(async (ctx) => await ctx.waitForEvent("reply"));

    expect(await task.finish()).toMatchObject({ kind: "result" });
    expect(task.slotMs).toBeLessThan(100);
  });

  test("does not block a handler that waits for a callback of a race's loser", async () => {
    const task = taskWithConnection(
      (ctx) =>
        new Promise((resolve) => {
          void Promise.race([ctx.waitForEvent("reply").then(resolve), ctx.step("a", () => 1)]);
        }),
    );

    expect(await task.finish()).toMatchObject({ json: "true" });
  });
});

test("a sleep times out a running step, which keeps its slot only briefly", async () => {
  const task = new SimulatedTask((ctx) =>
    Promise.race([ctx.step("hung", hang), ctx.sleep("limit", 1_000).then(() => "late")]),
  );

  expect(await task.finish()).toMatchObject({ json: '"late"' });
  expect(task.slotMs).toBeLessThan(6_500);
});

test.for([10, 500])("an unhandled error is retried if its sibling takes %i ms", async (ms) => {
  const charge = failsTimes(1);
  const task = new SimulatedTask(async (ctx, { native }) => {
    const [charged] = await Promise.allSettled([
      ctx.step("charge", () => native(100).then(charge)),
      ctx.step("a", () => native(ms)).then(() => ctx.step("b", () => 1)),
    ]);
    if (charged.status === "rejected") throw new Error("not all steps succeeded");
  });

  expect(await task.finish()).toMatchObject({ kind: "result" });
  expect(charge).toHaveBeenCalledTimes(2);
});

test("a step's error is stored if a fallback follows it after I/O", async () => {
  const [card, ship] = [failsTimes(1), failsTimes(1)];
  const task = new SimulatedTask(async (ctx, { native }) => {
    await ctx.step("card", card).catch(() => native(50).then(() => ctx.step("invoice", () => 1)));
    await ctx.step("ship", ship);
  });

  expect(await task.finish()).toMatchObject({ kind: "result" });
  expect(card).toHaveBeenCalledOnce();
});

test("a worker that shuts down hands the task back between steps", async () => {
  const started: number[] = [];
  const task = new SimulatedTask(async (ctx, { native }) => {
    for (const step of [1, 2, 3])
      await ctx.step(`step ${step}`, () => (started.push(step), native(1_000)));
  });
  task.injectAt(1_500, "shutdown");

  await task.finish();

  expect(task.history).toMatchObject([{ suspension: { snoozeMs: 0 } }, { kind: "result" }]);
  expect(started).toEqual([1, 2, 3]);
});

describe("after a deploy", () => {
  /** The first version is suspended in a sleep when the second one replaces it. */
  function taskWithDeploy(before: SimulatedHandler, after: SimulatedHandler) {
    const thenSleep =
      (handler: SimulatedHandler): SimulatedHandler =>
      async (ctx, process) => {
        await handler(ctx, process);
        await ctx.sleep("nap", 20_000);
        await ctx.sleep("another", 1_000);
      };
    const task = new SimulatedTask(thenSleep(before));
    startTimer(10_000, () => (task.handler = thenSleep(after)));
    return task;
  }

  test.for([
    ["added", "a new b c", 0],
    ["added after I/O", "a new b c", 50],
    ["removed", "a c", 0],
    ["removed after I/O", "a c", 50],
    ["reordered", "c b a", 0],
    ["reordered after I/O", "c b a", 50],
  ] as const)("a step can be %s", async ([, names, ioMs]) => {
    const { done, act } = stepRecorder();
    const inOrder =
      (order: string): SimulatedHandler =>
      async (ctx, { native }) => {
        for (const name of order.split(" ")) {
          if (ioMs > 0) await native(ioMs);
          await act(ctx, name);
        }
      };
    const task = taskWithDeploy(inOrder("a b c"), inOrder(names));

    expect(await task.finish()).toMatchObject({ kind: "result" });
    expect(done).toEqual(["a", "b", "c", ...(names.includes("new") ? ["new"] : [])]);
    expect(task.finishedAtMs).toBeLessThan(26_000);
  });

  test("a step can be added to every round of a loop without another replay", async () => {
    const { done, act } = stepRecorder();
    const rounds =
      (isAdded: boolean): SimulatedHandler =>
      async (ctx, { native }) => {
        for (let round = 0; round < 20; round += 1) {
          await ctx.step(`work ${round}`, () => native(100));
          if (isAdded) await act(ctx, `log ${round}`);
        }
      };
    const task = taskWithDeploy(rounds(false), rounds(true));

    expect(await task.finish()).toMatchObject({ kind: "result" });
    expect(done).toHaveLength(20);
    expect(task.calls).toBe(3);
  });

  test("an abandoned step does not run again if it gets more attempts", async () => {
    const { done, act } = stepRecorder();
    const card = failsTimes(1);
    const payHandler =
      (options?: { maxAttempts: number }): SimulatedHandler =>
      (ctx) =>
        (options ? ctx.step("card", card, options) : ctx.step("card", card)).catch(() =>
          act(ctx, "invoice"),
        );

    const outcome = await taskWithDeploy(payHandler(), payHandler({ maxAttempts: 3 })).finish();

    expect(outcome).toMatchObject({ kind: "result" });
    expect(card).toHaveBeenCalledOnce();
    expect(done).toEqual(["invoice"]);
  });

  test("a replay fails if it would call an abandoned step endlessly", async () => {
    const card = failsTimes(1);
    const task = taskWithDeploy(
      (ctx) => ctx.step("card", card).catch(() => undefined),
      async (ctx) => {
        while ((await ctx.step("card", card).catch(() => "again")) === "again");
      },
    );

    expect(await task.finish()).toHaveProperty("failure.error.name", "ReplayDivergedError");
    expect(card).toHaveBeenCalledOnce();
  });

  describe.for(["step", "sleep"])("that removes the %s that won a race", (kind) => {
    function raceTask(pauseMs: number) {
      const { done, act } = stepRecorder();
      const version =
        (hasRival: boolean): SimulatedHandler =>
        async (ctx, { native }) => {
          const rival = () =>
            kind === "step" ? ctx.step("a", () => native(50)) : ctx.sleep("a", 50);
          const winner = await Promise.race([
            ...(hasRival ? [rival().then(() => "a")] : []),
            ctx.step("b", () => native(2_000)).then(() => "b"),
          ]);
          await act(ctx, `pay ${winner}`);
          await ctx.sleep("pause", pauseMs);
        };
      return { done, task: taskWithDeploy(version(true), version(false)) };
    }

    test.for([500, 5_000])("the other call wins, with a pause of %i ms", async (pauseMs) => {
      const { done, task } = raceTask(pauseMs);

      expect(await task.finish()).toMatchObject({ kind: "result" });
      expect(done).toEqual(["pay a", "pay b"]);
      expect(task.unused).toEqual(["a", "pay a"]);
    });
  });

  test("a timer that won a race still wins if it has become longer", async () => {
    const { done, act } = stepRecorder();
    const withTimeout =
      (ms: number): SimulatedHandler =>
      async (ctx, { native }) => {
        const isLate = await Promise.race([
          ctx.step("check", () => native(2_000)),
          native(ms).then(() => true),
        ]);
        await act(ctx, isLate === true ? "refund" : "ship");
      };

    const outcome = await taskWithDeploy(withTimeout(500), withTimeout(100_000)).finish();

    expect(outcome).toMatchObject({ kind: "result" });
    expect(done).toEqual(["refund"]);
  });

  test.for<[string, SimulatedHandler]>([
    ["the same type", (ctx) => ctx.submit("resize", 2)],
    ["another type", (ctx) => ctx.submit("scan")],
    ["a key", (ctx) => ctx.submit("resize", 2, { key: "new" })],
    ["a new step", (ctx) => ctx.step("more", () => ctx.submit("resize", 2))],
  ])("a child with %s reopens a finished wait", async ([, add]) => {
    const completed: number[] = [];
    const parent: SimulatedHandler = async (ctx) => {
      await ctx.submit("resize", 1);
      completed.push((await ctx.waitForChildren()).completed);
    };
    const task = taskWithDeploy(parent, async (ctx, process) => {
      await add(ctx, process);
      await parent(ctx, process);
    });

    expect(await task.finish()).toMatchObject({ kind: "result" });
    expect(completed).toEqual([1, 2, 2]);
    expect(task.children.size).toBe(2);
  });

  test.for([5_000, 15_000])(
    "steps that beat a sleep of %i ms still do with one more",
    async (limitMs) => {
      const { done, act } = stepRecorder();
      const version =
        (names: string): SimulatedHandler =>
        async (ctx) => {
          const work = async () => {
            for (const name of names) await act(ctx, name);
            return "ship";
          };
          await act(ctx, (await Promise.race([work(), ctx.sleep("limit", limitMs)])) ?? "refund");
        };

      expect(await taskWithDeploy(version("ab"), version("xayb")).finish()).toMatchObject({
        kind: "result",
      });
      expect(done).toEqual(["a", "b", "ship", "x", "y"]);
    },
  );

  test.for(["xab", "xb", "ba"])(
    "timers that beat parallel sequences of steps still beat %s",
    async (changed) => {
      const { done, act } = stepRecorder();
      const items = changed === "ba" ? [1] : [1, 2, 3];
      const version =
        (names: string): SimulatedHandler =>
        (ctx, { native, io }) =>
          Promise.all(
            items.map(async (item) => {
              const work = async () => {
                for (const name of names)
                  await ctx.step(`${name}${item}`, () => io(name === "b" ? 2_000 : 10));
                return "ship";
              };
              await act(ctx, `${(await Promise.race([work(), native(500)])) ?? "refund"} ${item}`);
            }),
          );

      expect(await taskWithDeploy(version("ab"), version(changed)).finish()).toMatchObject({
        kind: "result",
      });
      expect(done).toEqual(items.map((item) => `refund ${item}`));
    },
  );

  test("a step can be added where an error of an unregistered class is caught", async () => {
    class Unregistered extends Error {}
    const { done, act } = stepRecorder();
    const card = failsTimes(1, () => new Unregistered());
    const version =
      (names: string): SimulatedHandler =>
      (ctx) =>
        ctx.step("card", card).catch(async () => {
          for (const name of names) await act(ctx, name);
        });

    expect(await taskWithDeploy(version("a"), version("xa")).finish()).toMatchObject({
      kind: "result",
    });
    expect(done).toEqual(["a", "x"]);
  });
});

describe("a replay does not keep its original pace for", () => {
  test.for<[string, SimulatedHandler]>([
    [
      "timeouts that lost and were not cleared",
      async (ctx, { native, io }) => {
        for (let round = 0; round < 100; round += 1)
          await Promise.race([ctx.step(`work ${round}`, () => io(310)), native(1_000)]);
      },
    ],
    [
      "a heartbeat",
      async (ctx, { native, io }) => {
        const state = { isDone: false };
        void (async () => {
          while (!state.isDone) await native(1_000);
        })();
        await ctx.step("work", () => io(31_000));
        state.isDone = true;
      },
    ],
  ])("%s", async ([, work]) => {
    const task = new SimulatedTask(async (ctx, process) => {
      const startMs = monotonicMs();
      await work(ctx, process);
      await ctx.sleep("nap", 10_000);
      return monotonicMs() - startMs;
    });

    const { json } = (await task.finish()) as { json: string };
    expect(Number(json)).toBeLessThan(1_100);
  });
});

test("a timer that lost does not win while a replay waits for an earlier timer", async () => {
  const task = new SimulatedTask(async (ctx, { native, io }) => {
    const winners = [];
    for (const [stepMs, limitMs] of [
      [900, 1_000],
      [300, 500],
    ] as const)
      winners.push(
        await Promise.race([
          ctx.step(`${stepMs}`, () => io(stepMs).then(() => "step")),
          native(limitMs),
        ]),
      );
    await ctx.sleep("nap", 10_000);
    return winners;
  });

  expect(await task.finish()).toMatchObject({ json: '["step","step"]' });
});

test("a caught error stays caught if a replay fails before the fallback", async () => {
  const card = failsTimes(1);
  const task = new SimulatedTask(async (ctx) => {
    await ctx.step("card", card).catch(() => {
      if (ctx.fence === 2) throw new Error("the database is down");
      return ctx.step("invoice", () => 1);
    });
    await ctx.sleep("nap", 1_000);
  });

  expect(await task.finish()).toMatchObject({ kind: "result" });
  expect(card).toHaveBeenCalledOnce();
});

test("an error stays caught if its fallback follows a slower sibling", async () => {
  const card = failsTimes(1);
  const task = new SimulatedTask(async (ctx, { io }) => {
    await Promise.allSettled([ctx.step("card", card), ctx.step("stock", () => io(500))]);
    await ctx.step("invoice", () => 1);
    if (ctx.attempt < 3) throw new Error("unrelated");
  });

  expect(await task.finish()).toMatchObject({ kind: "result" });
  expect(card).toHaveBeenCalledOnce();
  expect(task.calls).toBe(3);
});

test("a step's error is recorded after its sibling has failed the attempt", async () => {
  const [a, b] = [failsTimes(1), failsTimes(1)];
  const task = new SimulatedTask((ctx, { io }) =>
    Promise.all([ctx.step("a", a), ctx.step("b", () => io(100).then(b))]),
  );

  expect(await task.finish()).toMatchObject({ json: '["ok","ok"]' });
  expect(task.history).toHaveLength(2);
  expect(task.records.map(({ name }) => name)).toContain("taskmesh:failed:1:b");
});

describe("a step can submit a child before a finished wait", () => {
  async function expectTwoChildren(task: SimulatedTask) {
    expect(await task.finish()).toMatchObject({ kind: "result" });
    expect(JSON.stringify(task.history)).not.toContain("ReplayDivergedError");
    expect(task.children.size).toBe(2);
  }

  test.for(["the step", "the I/O before it"])("if %s was interrupted", async (slowPart) => {
    const task = new SimulatedTask((ctx, { native }) => {
      const ms = (part: string) => (part === slowPart && ctx.fence <= 2 ? 30_000 : 1);
      const fee = () => native(ms("the step")).then(() => ctx.submit("fee"));
      return Promise.all([
        native(ms("the I/O before it")).then(() => ctx.step("fee", fee)),
        native(100)
          .then(() => ctx.submit("pay"))
          .then(() => ctx.waitForChildren())
          .then(() => ctx.sleep("nap", 10_000)),
      ]);
    });
    task.injectAt(5_000, "crash");

    await expectTwoChildren(task);
  });

  test.for(["it", "an earlier step"])("if %s is retried", async (retriedStep) => {
    const check = failsTimes(1);
    const task = new SimulatedTask(async (ctx) => {
      await ctx.submit("pay");
      try {
        if (retriedStep !== "it") await ctx.step("check", check);
        await ctx.step("fee", () => (check(), ctx.submit("fee")));
      } finally {
        await ctx.waitForChildren();
      }
    });

    await expectTwoChildren(task);
  });

  test("if its branch overtakes another that has two waits", async () => {
    const task = new SimulatedTask((ctx, { native }) => {
      const waits = async () => {
        await ctx.submit("pay");
        await ctx.waitForChildren();
        await native(100);
        await ctx.waitForChildren();
        await ctx.sleep("nap", 1_000);
      };
      const fee = () => ctx.step("fee", () => ctx.submit("fee"));
      return Promise.all([waits(), native(ctx.fence <= 2 ? HOUR_MS : 50).then(fee)]);
    });

    await expectTwoChildren(task);
  });

  test("if the step's error could not be stored", async () => {
    const task = new SimulatedTask(async (ctx) => {
      const fee = () => (ctx.fence <= 2 ? failsTimes(1)() : ctx.submit("fee"));
      await ctx.step("fee", fee).catch(() => undefined);
      await ctx.submit("pay");
      await ctx.waitForChildren();
      await ctx.sleep("nap", 1_000);
    });
    task.rejectWrite = ({ name }) => (name.includes("failed:") ? "no_leader" : undefined);

    await expectTwoChildren(task);
  });
});

describe("a parent that is still waiting for its children", () => {
  /** The second version replaces the first before the children have finished. */
  function waitingParent(before: SimulatedHandler, after: SimulatedHandler) {
    const task = new SimulatedTask(before);
    startTimer(500, () => (task.handler = after));
    return task;
  }

  const payHandler =
    (names: string, mode = "in sequence"): SimulatedHandler =>
    async (ctx, { native }) => {
      const pay = (name: string) =>
        ctx.submit("pay", mode === "with timestamps" ? [name, monotonicMs()] : name);
      if (mode === "together") await Promise.all(names.split(" ").map(pay));
      else {
        for (const name of names.split(" ")) {
          await pay(name);
          if (mode === "with I/O") await native(10);
        }
      }
      await ctx.waitForChildren();
    };

  test.for(["in sequence", "with I/O"])(
    "accepts a child in front of others that it submits %s",
    async (mode) => {
      const task = waitingParent(payHandler("payout", mode), payHandler("fee payout", mode));

      expect(await task.finish()).toMatchObject({ kind: "result" });
      expect([...task.childData.values()]).toEqual(['"payout"', '"fee"']);
    },
  );

  test("is reported if a deploy shifts the positions of children with timestamps", async () => {
    const mode = "with timestamps";
    const task = waitingParent(payHandler("payout", mode), payHandler("fee payout", mode));

    await task.finish();

    expect(task.notices).toEqual(["child-changed:pay"]);
  });

  test("accepts a child that a deploy adds after the others", async () => {
    const task = waitingParent(payHandler("payout"), payHandler("payout fee"));

    expect(await task.finish()).toMatchObject({ kind: "result" });
    expect(task.children.size).toBe(2);
  });

  test("accepts data that differs in every replay, whenever its worker crashes", async () => {
    for (let atMs = 1; atMs < 30; atMs += 2) {
      const task = new SimulatedTask(payHandler("a b c", "with timestamps"));
      task.injectAt(atMs, "crash");

      expect(await task.finish()).toMatchObject({ kind: "result" });
      expect(task.history.filter(({ kind }) => kind === "failure")).toEqual([]);
      expect(task.children.size).toBe(3);
    }
  });

  test("accepts a child of a parallel branch whose I/O is faster in the replay", async () => {
    const task = new SimulatedTask((ctx, { native }) => {
      const pay = () => ctx.submit("pay", monotonicMs());
      const first = pay().then(() => native(100));
      const second = native(ctx.fence === 1 ? HOUR_MS : 50).then(pay);
      return Promise.all([first.then(() => ctx.waitForChildren()), second]);
    });

    expect(await task.finish()).toMatchObject({ kind: "result" });
    expect(task.children.size).toBe(2);
  });
});

describe("step options", () => {
  test("a timeout aborts the function, and a replay gets the same error", async () => {
    const signals: AbortSignal[] = [];
    const task = new SimulatedTask(async (ctx) => {
      const error = await ctx
        .step("slow", (signal) => (signals.push(signal), hang()), { timeoutMs: 300 })
        .catch((thrown: unknown) => thrown);
      await ctx.sleep("nap", 1_000);
      return error instanceof StepTimeoutError;
    });

    expect(await task.finish()).toMatchObject({ json: "true" });
    expect(signals).toMatchObject([{ aborted: true }]);
  });

  test("a step with a timeout may finish before a sibling's failure fails the attempt", async () => {
    const mail = failsTimes(1);
    let charges = 0;
    const task = new SimulatedTask((ctx, { native }) =>
      Promise.all([
        ctx.step("charge", () => ((charges += 1), native(8_000)), { timeoutMs: 30_000 }),
        ctx.step("mail", mail),
      ]),
    );

    expect(await task.finish()).toMatchObject({ kind: "result" });
    expect(charges).toBe(1);
  });

  test("a long backoff frees the slot, and uses no attempt of the task", async () => {
    const calledAtMs: number[] = [];
    const charge = failsTimes(3);
    const options = { maxAttempts: 4, backoff: { delayMs: 10_000 } };
    const task = new SimulatedTask((ctx) =>
      ctx.step("charge", () => (calledAtMs.push(monotonicMs()), charge()), options),
    );

    expect(await task.finish()).toMatchObject({ json: '"ok"' });
    expect(calledAtMs.map((ms) => Math.floor(ms / 1_000))).toEqual([0, 10, 30, 70]);
    expect(task.history.filter(({ kind }) => kind === "failure")).toEqual([]);
    expect(task.slotMs).toBeLessThan(1_000);
  });

  test("the last error of a step that has used its attempts is final", async () => {
    const charge = failsTimes(Infinity);
    const task = new SimulatedTask((ctx) => ctx.step("charge", charge, { maxAttempts: 2 }));

    expect(await task.finish()).toMatchObject({
      failure: { retryable: false, error: { message: "failed" } },
    });
    expect(charge).toHaveBeenCalledTimes(2);
  });

  test.for([{ timeout: 1 }, { maxAttempts: 0 }, { timeoutMs: NaN }, { backoff: { delayMs: 1 } }])(
    "%j is rejected",
    async (options) => {
      const task = new SimulatedTask((ctx) => ctx.step("a", () => sleep(1), options as object));

      expect(await task.finish()).toMatchObject({ failure: { retryable: false } });
    },
  );
});

test("a replayed error keeps a registered class", async () => {
  class Declined extends Error {}
  class Expired extends Declined {}
  registerErrors({ Declined });
  const task = new SimulatedTask(async (ctx) => {
    const error = await ctx
      .step(
        "card",
        failsTimes(1, () => new Expired("no")),
      )
      .catch((thrown: unknown) => thrown);
    await ctx.sleep("nap", 1_000);
    return error instanceof Declined;
  });

  expect(await task.finish()).toMatchObject({ json: "true" });
});

test("a replayed error has the codes of its cause and its response", async () => {
  const seen: unknown[] = [];
  const task = new SimulatedTask(async (ctx) => {
    const cause = new TypeError("fetch failed", { cause: new DOMException("", "TimeoutError") });
    const details = { response: new Response("", { status: 402 }), config: { data: "secret" } };
    try {
      await ctx.step("card", () =>
        Promise.reject(Object.assign(new Error("", { cause }), details)),
      );
    } catch (thrown) {
      const error = thrown as Error & typeof details & { cause: { cause: DOMException } };
      const { name, code } = error.cause.cause;
      seen.push([error.response.status, error.cause instanceof TypeError, name, code]);
    }
    await ctx.sleep("nap", 10_000);
  });

  await task.finish();

  expect(seen).toEqual([0, 1].map(() => [402, true, "TimeoutError", DOMException.TIMEOUT_ERR]));
  expect(JSON.stringify(task.records)).not.toContain("secret");
});

test("many parallel races keep their winners", async () => {
  const stepsMs = Array.from({ length: 1_000 }, (_, index) => (index % 2 === 0 ? 100 : 2_000));
  const task = new SimulatedTask(async (ctx, { native, io }) => {
    const race = (ms: number, index: number) =>
      Promise.race([ctx.step(`${index}`, () => io(ms).then(() => ms)), native(500)]);
    const winners = await Promise.all(stepsMs.map(race));
    await ctx.sleep("nap", 10_000);
    return winners;
  });

  const json = JSON.stringify(stepsMs.map((ms) => (ms < 500 ? ms : null)));
  expect(await task.finish()).toMatchObject({ json });
});

test("each failed try of a nested step is recorded", async () => {
  const inner = failsTimes(2);
  const task = new SimulatedTask((ctx) => ctx.step("outer", () => ctx.step("inner", inner)));

  expect(await task.finish()).toMatchObject({ json: '"ok"' });
  expect(task.records.filter(({ name }) => /failed:\d:inner/.test(name))).toHaveLength(2);
});
