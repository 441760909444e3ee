// Runs workflows as an application's unit tests do.
import { setTimeout as delay } from "node:timers/promises";
import { expect, test, vi } from "vitest";
import {
  fakeContext,
  NonRetryableError,
  runHandler,
  workflow,
} from "../../../../src/sdk/worker/index.js";
import { limiter } from "../../../simulation/handlers/limiter.js";

test("a name that branches share after I/O is reported", async () => {
  const warn = vi.spyOn(process, "emitWarning").mockReturnValue();
  const context = fakeContext();
  const letters = workflow((_, ctx) =>
    Promise.all([20, 1].map((ms) => delay(ms).then(() => ctx.step("draft", () => ms)))),
  );

  await runHandler(letters, null, context);

  expect(context.notices).toMatchObject([{ kind: "shared-name", name: "draft" }]);
  expect(warn.mock.lastCall?.[0]).toMatch(/^unsafe-replay: .*item's ID/);
  warn.mockRestore();
});

test("a final failure runs the undos, with the results of their steps", async () => {
  const undo = vi.fn();
  const order = workflow(async (_, ctx) => {
    const price = await ctx.invoke("quote");
    await ctx.step("book", () => "seat", { undo });
    if (ctx.patched("charge")) await ctx.step("charge", () => price, { undo });
    await ctx.sleep("day", 86_400_000);
    throw new NonRetryableError("sold out");
  });

  await expect(runHandler(order, null, fakeContext({ children: [{ result: 7 }] }))).rejects.toThrow(
    "sold out",
  );
  expect(undo.mock.calls.map(([result]) => result as unknown)).toEqual([7, "seat"]);
});

test("a step retries behind a module-level limiter", async () => {
  const limit = limiter(1);
  const send = vi.fn().mockRejectedValueOnce(new Error("busy")).mockResolvedValue("sent");
  const mail = workflow((_, ctx) => limit(() => ctx.step("send", send)));

  expect([await runHandler(mail, null), await runHandler(mail, null)]).toEqual(["sent", "sent"]);
});

test("each fake context has its own idempotency keys", async () => {
  const order = workflow((_, ctx) => ctx.step("charge", (step) => step.idempotencyKey, {}));

  expect(await runHandler(order, null)).not.toBe(await runHandler(order, null));
});
