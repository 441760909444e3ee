// A step's error is replayed if the handler recovered from it, and retried if it failed the attempt.
import { expect, test, vi } from "vitest";
import type { TaskHandler } from "../../../../src/worker/attempts/handler.js";
import { ScriptedTask } from "../scripted-task.js";
import { turns } from "../../../support/worker/support.js";

class Declined extends Error {
  readonly code = "declined";
}

const failsOnce = () =>
  vi
    .fn<() => Promise<string>>()
    .mockRejectedValueOnce(new Declined("no funds"))
    .mockResolvedValue("paid");

test.each(["card", "c".repeat(256)])(
  "a fallback survives a sleep and another step's failure %#",
  async (name) => {
    const task = new ScriptedTask();
    const [card, ship] = [failsOnce(), failsOnce()];
    const handler: TaskHandler = async (_, ctx) => {
      const payment = await ctx
        .step(name, card)
        .catch(async (error: unknown) => [
          (error as Declined).code,
          (error as Declined).message,
          await ctx.step("invoice", () => 1),
        ]);
      await ctx.sleep("nap", 1);
      await ctx.step("ship", ship);
      return payment;
    };

    await task.run(handler);
    task.finish("nap");
    expect(await task.run(handler)).toMatchObject({ failure: { retryable: true } });
    expect(await task.run(handler)).toMatchObject({ json: '["declined","no funds",1]' });
    expect(card).toHaveBeenCalledOnce();
    expect(Math.max(...task.steps.map((step) => step.name.length))).toBeLessThanOrEqual(256);
  },
);

test.each<[string, (error: Error) => Error]>([
  ["itself", (error) => error],
  ["as a cause", (cause) => new Error("failed", { cause })],
  ["in an AggregateError", (error) => new AggregateError([error])],
])("steps run again if the error is rethrown %s", async (_, wrap) => {
  const task = new ScriptedTask();
  const [a, b] = [failsOnce(), failsOnce()];
  const handler: TaskHandler = (_task, ctx) =>
    Promise.all([ctx.step("a", a), ctx.step("b", b)]).catch(async (error: unknown) => {
      await ctx.step("notify", () => 1);
      throw wrap(error as Error);
    });

  expect(await task.run(handler)).toMatchObject({ failure: { retryable: true } });
  expect(await task.run(handler)).toMatchObject({ json: '["paid","paid"]' });
});

test("a retry loop calls the function once per iteration", async () => {
  const task = new ScriptedTask();
  const call = failsOnce().mockRejectedValueOnce(new Error("again"));
  const handler: TaskHandler = async (_, ctx) => {
    for (let round = 1; ; round += 1) {
      if (await ctx.step("call", call).catch(() => false)) return round;
      await ctx.sleep(`backoff ${round}`, 1);
    }
  };

  for (const round of [1, 2]) {
    await task.run(handler);
    task.finish(`backoff ${round}`);
  }
  expect(await task.run(handler)).toMatchObject({ json: "3" });
  expect(await task.run(handler)).toMatchObject({ json: "3" });
  expect(call).toHaveBeenCalledTimes(3);
});

test("a step runs again after its error led to a snooze", async () => {
  const task = new ScriptedTask();
  const call = failsOnce();
  const handler: TaskHandler = (_, ctx) => ctx.step("call", call).catch(() => ctx.snooze(1));

  expect(await task.run(handler)).toMatchObject({ kind: "suspended" });
  expect(await task.run(handler)).toMatchObject({ json: '"paid"' });
});

test("a branch that continues after the attempt failed stores no error", async () => {
  const task = new ScriptedTask();
  const [a, b] = [failsOnce(), failsOnce()];
  const handler: TaskHandler = (_, ctx) =>
    Promise.all([
      ctx.step("a", a),
      ctx.step("b", b),
      ctx.step("c", () => turns(20)).then(() => ctx.submit("child")),
    ]);

  expect(await task.run(handler)).toMatchObject({ kind: "failure" });
  expect(await task.run(handler)).toMatchObject({ kind: "result" });
});

test("a catch block that does not match the replayed error fails clearly, and the step does not run again", async () => {
  const task = new ScriptedTask();
  const card = failsOnce();
  const handler: TaskHandler = async (_, ctx) => {
    await ctx.step("card", card).catch((error: unknown) => {
      if (!(error instanceof Declined)) throw error;
    });
    await ctx.sleep("nap", 1);
  };

  await task.run(handler);
  const failure = {
    retryable: false,
    error: { message: expect.stringContaining("instanceof") as string },
  };
  expect(await task.run(handler)).toMatchObject({ failure });
  expect(await task.run(handler)).toMatchObject({ failure });
  expect(card).toHaveBeenCalledOnce();
});

test.each<[string, (error: unknown) => unknown]>([
  ["rethrown", (error) => error],
  ["quoted", (error) => new Error(`mail: ${String(error)}`)],
])("a fallback is kept when another step's equal error is %s", async (_, wrap) => {
  const task = new ScriptedTask();
  const [mail, card] = [failsOnce(), failsOnce()];
  const handler: TaskHandler = async (_task, ctx) => {
    const [sent] = await Promise.allSettled([
      ctx.step("mail", mail),
      ctx.step("card", card).catch(() => ctx.step("invoice", () => 1)),
    ]);
    if (sent.status === "rejected") throw wrap(sent.reason);
  };

  await task.run(handler);
  await task.run(handler);

  expect(card).toHaveBeenCalledOnce();
  expect(mail).toHaveBeenCalledTimes(2);
});
