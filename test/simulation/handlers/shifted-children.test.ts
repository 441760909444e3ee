// Tests children without a key that a replay submits at other positions or with other data.
import { describe, expect, test, vi } from "vitest";
import { ChildMatching } from "../../../src/worker/attempts/replay/child-matching.js";
import { Prng } from "../raft/prng.js";
import { type SimulatedHandler, SimulatedTask } from "./simulated-task.js";
import { monotonicMs } from "./virtual-clock.js";

vi.mock("../../../src/worker/attempts/real-time.js", () => import("./virtual-clock.js"));

const PAUSES = ["sleep", "event", "children", "a passed wait", "retry", "step"] as const;
type Pause = (typeof PAUSES)[number];

/**
 * Runs the script `before` in the first run, and `after` in later runs. In a script, "|" is a pause, "a+b" is a
 * batch, and "@" stands for the time. Returns the children's names, and the name of the child that each call
 * received.
 */
async function runWithDeploy(before: string, after: string, pause: Pause) {
  let hasPassed = false;
  const task: SimulatedTask = new SimulatedTask(async (ctx) => {
    const isDeployed = pause === "a passed wait" ? hasPassed : ctx.fence > 1;
    const received: string[] = [];
    const submit = async (name: string) => {
      const { id } = await ctx.submit("pay", name.replace("@", ` ${monotonicMs()}`));
      return nameOf(task.childData.get(id));
    };
    for (const word of (isDeployed ? after : before).split(" ")) {
      if (word !== "|") received.push(...(await Promise.all(word.split("+").map(submit))));
      else if (pause === "sleep") await ctx.sleep("nap", 2_000);
      else if (pause === "event") await ctx.waitForEvent("go");
      else if (pause === "children") await ctx.waitForChildren();
      else if (pause === "a passed wait") {
        await ctx.waitForChildren();
        hasPassed = true;
        await ctx.sleep("nap", 2_000);
      } else {
        if (pause === "step") await ctx.step("work", () => 1);
        if (ctx.fence === 1) throw new Error("failed");
      }
    }
    await ctx.sleep("replay", 2_000);
    return received.join(" ");
  });
  task.sendEventAt(2_000, "go");
  const outcome = await task.finish();
  return {
    notices: task.notices,
    children: [...task.childData.values()].map(nameOf).join(" "),
    result: outcome?.kind === "result" ? (JSON.parse(outcome.json) as string) : outcome,
  };
}

const nameOf = (json = '"none"') => (JSON.parse(json) as string).replace(/ .*/, "");
const DIVERGED = { failure: { error: { name: "ReplayDivergedError" } } };

describe.for(PAUSES)("with a pause for %s", (pause) => {
  test.for([
    ["a b |", "b |", "a b", "b"],
    ["a+b+c |", "a+c |", "a b c", "a c"],
    ["a b |", "b a |", "a b", "b a"],
    ["a+b |", "x+a+b |", "a b x", "x a b"],
    ["a b |", "x a b |", "a b x", "x a b"],
    ["a b |", "a b x |", "a b x", "a b x"],
    ["a@ b@ | c@", "a@ b@ | c@", "a b c", "a b c"],
    ["a@+b+c@ | a@+b", "a@+b+c@ | a@+b", "a b c a b", "a b c a b"],
    ["a a | a", "a a | a", "a a a", "a a a"],
  ] as const)("%s continues as %s", async ([before, after, children, result]) => {
    expect(await runWithDeploy(before, after, pause)).toMatchObject({ children, result });
  });

  test.for([
    ["a b |", "x@ a b |", "a b x"],
    ["a b |", "x a |", "a b"],
    ["a b | c", "b | c", "a b"],
    ["a+b | c", "b | c", "a b"],
  ] as const)("%s fails as %s", async ([before, after, children]) => {
    expect(await runWithDeploy(before, after, pause)).toMatchObject({ children, result: DIVERGED });
  });

  test.for([
    ["a | c", "| c"],
    ["a@ | c@", "| c@"],
    ["a@ |", "x@ a@ |"],
  ] as const)("%s is reported as %s", async ([before, after]) => {
    expect((await runWithDeploy(before, after, pause)).notices).toEqual(["child-changed:pay"]);
  });
});

type Context = Parameters<SimulatedHandler>[0];
const IDENTITIES: Record<string, (ctx: Context, data: string) => Promise<unknown>> = {
  "no key": (ctx, data) => ctx.submit("pay", data),
  "a key": (ctx, data) => ctx.submit("pay", data, { key: "one" }),
  "another key": (ctx, data) => ctx.submit("pay", data, { key: "two" }),
  "a step": (ctx, data) => ctx.step("submit", () => ctx.submit("pay", data)),
  "another step": (ctx, data) => ctx.step("renamed", () => ctx.submit("pay", data)),
};
const CHANGES = Object.keys(IDENTITIES).flatMap((from) =>
  Object.keys(IDENTITIES).flatMap((to) => (from === to ? [] : [[from, to] as const])),
);

describe.for(["sleep", "event", "children"] as const)("a deploy during a wait for %s", (pause) => {
  const wait = (ctx: Context) => {
    if (pause === "sleep") return ctx.sleep("nap", 2_000);
    return pause === "event" ? ctx.waitForEvent("go") : ctx.waitForChildren();
  };
  async function run(before: (ctx: Context) => unknown, after: (ctx: Context) => unknown) {
    const task = new SimulatedTask(async (ctx) => {
      await (ctx.fence === 1 ? before : after)(ctx);
      await wait(ctx);
    });
    task.sendEventAt(2_000, "go");
    return { outcome: await task.finish(), children: [...task.childData.values()].join() };
  }

  test.for(CHANGES)("does not repeat a child that moves from %s to %s", async ([from, to]) => {
    const result = await run(
      (ctx) => IDENTITIES[from]?.(ctx, "a"),
      (ctx) => IDENTITIES[to]?.(ctx, "a"),
    );

    const isRenamed = from.endsWith("step") && to.endsWith("step");
    expect(result).toMatchObject({
      outcome: isRenamed ? { kind: "result" } : DIVERGED,
      children: '"a"',
    });
  });

  test.for(["a", "b"])("can add a child with a key and the data %s", async (data) => {
    const result = await run(
      (ctx) => ctx.submit("pay", "a"),
      (ctx) => Promise.all([ctx.submit("pay", data, { key: "new" }), ctx.submit("pay", "a")]),
    );

    expect(result).toMatchObject({ outcome: { kind: "result" }, children: `"a","${data}"` });
  });
});

test("a child gets its own ID if another is removed before a finished wait", async () => {
  const task = new SimulatedTask(async (ctx) => {
    if (monotonicMs() < 5_000) await ctx.submit("pay", "a");
    const { id } = await ctx.submit("pay", "b");
    await ctx.waitForChildren();
    await ctx.sleep("nap", 10_000);
    return id;
  });

  expect(await task.finish()).toMatchObject({ json: '"pay #2"' });
});

test("a step that runs again does not submit a child twice", async () => {
  let runs = 0;
  const task = new SimulatedTask((ctx) => {
    const submitAll = async () => {
      const names = (runs += 1) === 1 ? ["b"] : ["a", "b"];
      await Promise.all(names.map((name) => ctx.submit("pay", name)));
      if (runs === 1) throw new Error("failed");
    };
    return ctx.step("all", submitAll, { maxAttempts: 2, backoff: { delayMs: 1 } });
  });

  expect(await task.finish()).toMatchObject({ kind: "result" });
  expect([...task.childData.values()]).toEqual(['"b"', '"a"']);
});

test("a child with a timestamp can be submitted between two calls of a step", async () => {
  let calls = 0;
  const task = new SimulatedTask(async (ctx) => {
    const charge = () => ((calls += 1) === 1 ? Promise.reject(new Error("failed")) : true);
    while (!(await ctx.step("charge", charge).catch(() => false)))
      await ctx.submit("alert", monotonicMs());
    await ctx.sleep("nap", 1_000);
  });

  expect(await task.finish()).toMatchObject({ kind: "result" });
  expect(task.children.size).toBe(1);
});

test("children keep their positions if there are too many to match", async () => {
  const matching = new ChildMatching("pay", 1, (positions) =>
    Promise.resolve(positions.map(() => ({ digest: "other", createdAtMs: 0 }))),
  );
  const place = (position: number) =>
    matching.place({ position, dataJson: "1", mayBeDeduplicated: false });

  expect(await place(1)).toEqual({ position: 1, exists: true });
  expect(await place(20_000)).toEqual({ position: 20_000, exists: false });
});

describe("unchanged code gets one child for each call, whenever its worker crashes", () => {
  async function expectChildren(count: number, handlerOf: (random: Prng) => SimulatedHandler) {
    const tasks: SimulatedTask[] = [];
    for (let seed = 1; seed <= 40; seed += 1) {
      const handler = handlerOf(new Prng(seed));
      const task = new SimulatedTask(async (ctx, process) => {
        await handler(ctx, process);
        await ctx.sleep("nap", 1_000);
      });
      task.injectAt(seed, "crash");

      expect(await task.finish(), `seed ${seed}`).toMatchObject({ kind: "result" });
      expect(task.children.size, `seed ${seed}`).toBe(count);
      tasks.push(task);
    }
    return tasks;
  }

  test.for([
    [2, 2],
    [20, 2 ** 30],
  ] as const)("%i children with one of %i random values", async ([count, values]) => {
    await expectChildren(count, (random) => async (ctx) => {
      for (let remaining = count; remaining > 0; remaining -= 1)
        await ctx.submit("pay", random.below(values));
    });
  });

  test("children submitted in an order that depends on I/O", async () => {
    const names = ["a", "b", "c", "d", "e"];
    const tasks = await expectChildren(names.length, (random) => (ctx, { native }) => {
      const submit = (name: string) => native(random.below(40)).then(() => ctx.submit("pay", name));
      return Promise.all(names.map(submit));
    });

    for (const { childData } of tasks)
      expect([...childData.values()].map((json) => nameOf(json)).toSorted()).toEqual(names);
  });
});

test.for([
  ["is added before", "ba"],
  ["follows a guard that skips", "b"],
] as const)(
  "an equal child is not skipped silently if its step %s the first",
  async ([, names]) => {
    const task = new SimulatedTask(async (ctx) => {
      for (const name of ctx.fence === 1 ? "a" : names)
        await ctx.step(name, () => ctx.submit("remind", {}));
      await ctx.sleep(`after ${ctx.fence === 1 ? "a" : names.at(-1)}`, 1_000);
    });

    expect(await task.finish()).toHaveProperty(
      "failure.error.message",
      expect.stringContaining("received that step's child"),
    );
  },
);
