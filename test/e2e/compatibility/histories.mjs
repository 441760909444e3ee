// Workflows that a release leaves in the middle of a step, a rollback or a retry. histories.ts drives them.
// Each effect is appended to effects.jsonl, with its idempotency key and this program's argument, the name of its build.
import { appendFileSync, readFileSync } from "node:fs";
import * as sdk from "taskmesh/worker";

/** @typedef {import("taskmesh/worker").HandlerContext} Context */

const { createWorker, workflow } = sdk;
const DAY_MS = 86_400_000;
const build = String(process.argv[2]);
// The releases before stopped tasks accept only a function.
const NO_UNDO = "TaskStoppedError" in sdk ? { undo: /** @type {const} */ ("none") } : {};

/**
 * @param {string} task
 * @param {string} name
 * @param {...("fail" | "hang" | "ok")} plan what its first calls do
 */
function effect(task, name, ...plan) {
  return async (/** @type {any[]} */ ...args) => {
    const prefix = JSON.stringify([task, name]).slice(0, -1);
    const count = readFileSync("effects.jsonl", "utf8").split(prefix).length - 1;
    appendFileSync(
      "effects.jsonl",
      `${JSON.stringify([task, name, build, args.at(-1)?.idempotencyKey ?? ""])}\n`,
    );
    if (plan[count] === "fail") throw new Error(`${name} failed`);
    if (plan[count] === "hang") await new Promise(() => setInterval(() => {}, DAY_MS));
    return build;
  };
}

/** @type {Record<string, (ctx: Context, id: string) => Promise<unknown>>} */
const HANDLERS = {
  interrupted_step: (ctx, id) =>
    ctx.step("charge", effect(id, "charge", "hang"), { undo: effect(id, "refund") }),
  interrupted_nested_step: (ctx, id) =>
    ctx.step("outer", async () => [
      await ctx.step("first", effect(id, "first"), {}),
      await ctx.step("second", effect(id, "second", "hang"), {}),
    ]),
  cancelled_in_step: (ctx, id) =>
    ctx.step("charge", effect(id, "charge", "hang"), { undo: effect(id, "refund") }),
  async interrupted_undo(ctx, id) {
    await ctx.step("reserve", effect(id, "reserve"), { undo: effect(id, "release", "hang") });
    await ctx.step("charge", effect(id, "charge"), { undo: effect(id, "refund") });
    await ctx.step("ship", effect(id, "ship", "fail"), NO_UNDO);
  },
  async failed_undo(ctx, id) {
    await ctx.step("charge", effect(id, "charge"), { undo: effect(id, "refund", "fail") });
    await ctx.step("ship", effect(id, "ship", "fail"), NO_UNDO);
  },
  rolled_back: async (ctx, id) => [
    await ctx.step("charge", effect(id, "charge"), { undo: effect(id, "refund") }),
    await ctx.step("ship", effect(id, "ship", "fail"), NO_UNDO),
  ],
  second_generation: async (ctx, id) => [
    await ctx.step("charge", effect(id, "charge", "ok", "hang"), { undo: effect(id, "refund") }),
    await ctx.step("ship", effect(id, "ship", "fail"), NO_UNDO),
  ],
  async second_rollback(ctx, id) {
    await ctx.step("charge", effect(id, "charge"), { undo: effect(id, "refund", "ok", "hang") });
    await ctx.step("ship", effect(id, "ship", "fail", "fail"), NO_UNDO);
  },
  from_step: async (ctx, id) => [
    await ctx.step("load", effect(id, "load"), {}),
    await ctx.step("charge", effect(id, "charge", "ok", "hang"), {}),
    await ctx.step("ship", effect(id, "ship", "fail"), {}),
  ],
  dead_step: async (ctx, id) => [
    await ctx.step("load", effect(id, "load"), {}),
    await ctx.step("ship", effect(id, "ship", "fail", "fail", "fail"), {
      maxAttempts: 2,
      backoff: { type: "fixed", delayMs: 1 },
    }),
  ],
  async cancelled_after_waits(ctx, id) {
    await ctx.waitForEvent("early");
    await ctx.sleep("pause", 10);
    await ctx.step("charge", effect(id, "charge"), { undo: effect(id, "refund") });
    await ctx.step("notify", effect(id, "notify"), NO_UNDO);
  },
  async cancelled_invoke(ctx, id) {
    await ctx.step("charge", effect(id, "charge"), { undo: effect(id, "refund") });
    await ctx.invoke("typescript_child", "ok", { queue: "paused", ...NO_UNDO });
  },
  async failed_invoke(ctx, id) {
    const status = await ctx
      .invoke("typescript_child", "fail", { maxAttempts: 1 })
      .catch((error) => error.status);
    return [status, await ctx.step("apologize", effect(id, "apologize"), {})];
  },
  async replaced_child(ctx, id) {
    const child = await ctx.invoke("typescript_child", "ok", { undo: effect(id, "unbook") });
    return [child, await ctx.step("ship", effect(id, "ship", "fail"), NO_UNDO)];
  },
  async failed_children(ctx, id) {
    for (const data of ["ok", "fail"])
      await ctx.submit("typescript_child", data, { maxAttempts: 1 });
    const children = await ctx.waitForChildren();
    await ctx.step("report", effect(id, "report"), {});
    const statuses = [];
    for await (const { status } of children.results()) statuses.push(status);
    return [children.dead, statuses];
  },
  async patches(ctx, id) {
    const patches = [ctx.patched("old"), build === "current" && ctx.patched("new")];
    await ctx.step("load", effect(id, "load"), {});
    return patches;
  },
  async message_loop(ctx, id) {
    const received = [];
    for (const idleMs of [10, DAY_MS, DAY_MS]) {
      received.push(
        await Promise.race([
          ctx.waitForEvent("message"),
          ctx.sleep("idle", idleMs).then(() => "idle"),
        ]),
      );
      await ctx.step("handle", effect(id, "handle"), {});
    }
    return received;
  },
};

await createWorker({
  nodes: String(process.env["TASKMESH_NODES"]).split(","),
  token: process.env["TASKMESH_TOKEN"],
  concurrency: 50,
  handlers: {
    typescript_history: workflow(
      async ({ id, data }, ctx) => {
        const outcome = await HANDLERS[/** @type {{ name: string }} */ (data).name]?.(ctx, id);
        await ctx.waitForEvent("upgraded");
        return outcome;
      },
      { maxAttempts: 1 },
    ),
    typescript_child: ({ data }) => (data === "fail" ? Promise.reject(new Error("failed")) : build),
  },
}).start();
