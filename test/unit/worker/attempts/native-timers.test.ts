// Races against Node's real timers. The generated programs use virtual ones.
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { setTimeout as delay } from "node:timers/promises";
import { runInThisContext } from "node:vm";
import { describe, expect, test } from "vitest";
import type { TaskHandler } from "../../../../src/worker/attempts/handler.js";
import { ScriptedTask } from "../scripted-task.js";

const TIMERS: Record<string, () => Promise<unknown>> = {
  setTimeout: () => new Promise((resolve) => setTimeout(resolve, 20)),
  "timers/promises": () => delay(20),
  "AbortSignal.timeout": () => once(AbortSignal.timeout(20), "abort"),
};

/** The step finishes only after the handler has acted on the timer. */
function racing(startTimer: () => Promise<unknown>): TaskHandler {
  return async (_, ctx) => {
    let finish = (_winner: string): void => undefined;
    const finished = new Promise<string>((resolve) => (finish = resolve));
    const timer = startTimer().then(() => "timer");
    const winner = await Promise.race([timer, ctx.step("check", () => finished)]);
    await ctx.step(winner, () => finish("step"));
    await ctx.sleep("nap", 1);
    return winner;
  };
}

async function replay(task: ScriptedTask, handler: TaskHandler) {
  expect(await task.run(handler)).toMatchObject({ kind: "suspended" });
  task.finish("nap");
  return task.run(handler);
}

describe.for(Object.entries(TIMERS))("a race that %s won keeps its winner", ([, startTimer]) => {
  test.for(["timers", "call"])("with a %s marker", async (marker) => {
    const type = randomUUID();
    // A type that has used no steps is not observed.
    if (marker === "call") await new ScriptedTask(type).run(() => null);
    const task = new ScriptedTask(type);

    expect(await replay(task, racing(startTimer))).toMatchObject({ json: '"timer"' });
    expect(task.steps.map(({ name }) => name)).toContain(`taskmesh:${marker}:1`);
  });
});

test("a timer with jitter keeps winning", async () => {
  const delaysMs = [10, 35];

  const result = await replay(
    new ScriptedTask(randomUUID()),
    racing(() => delay(delaysMs.shift())),
  );

  expect(result).toMatchObject({ json: '"timer"' });
});

test("a library's idle timer is not recorded", async () => {
  const release = runInThisContext("(pool) => setTimeout(() => pool.pop(), 1)", {
    filename: "/app/node_modules/pool/index.js",
  }) as (pool: string[]) => void;
  const task = new ScriptedTask(randomUUID());
  const pool = ["connection"];

  await task.run(async (_, ctx) => {
    release(pool);
    await ctx.step("work", () => delay(20));
  });

  expect(pool).toEqual([]);
  expect(task.steps.map(({ name }) => name)).toEqual(["work"]);
});

test("a timer that lost waits for its step in a replay, and then fires", async () => {
  const handler: TaskHandler = async (_, ctx) => {
    const isReplay = ctx.fence > 1;
    const timer = delay(isReplay ? 1 : 600_000, "timer", { ref: false });
    const step = ctx.step("check", () => "step");
    // The timer is due before the steps have been read.
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 5);
    const winner = await Promise.race([timer, step]);
    await ctx.sleep("nap", 1);
    return [winner, await timer];
  };

  const result = await replay(new ScriptedTask(randomUUID()), handler);

  expect(result).toMatchObject({ json: '["step","timer"]' });
});
