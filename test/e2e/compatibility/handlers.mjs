// Handlers that a release suspends and this build replays. Steps return the name of the build that ran them,
// which is this program's argument. The expected results are in suspended-handlers.ts.
import { setTimeout as sleep } from "node:timers/promises";
import * as sdk from "taskmesh/worker";

const DAY_MS = 86_400_000;
/** Outlasts the release's wait for final suspensions, but expires before this build opens the data. */
const BACKOFF_MS = 110_000;
const build = String(process.argv[2]);
const work = () => build;

class Declined extends Error {
  code = "declined";
}

/** Succeeds on this build, so that running it again changes the result. */
function charge() {
  if (build === "released") throw new Declined("the card was declined");
  return build;
}

const codeOf = (/** @type {unknown} */ error) => /** @type {Declined} */ (error).code;

/** @type {Record<string, (ctx: import("taskmesh/worker").HandlerContext) => Promise<unknown>>} */
const HANDLERS = {
  async child_after_error(ctx) {
    try {
      return await ctx.step("card", charge);
    } catch (error) {
      await ctx.submit("process", "reminder");
      return codeOf(error);
    }
  },
  shared_names: (ctx) =>
    Promise.all(
      [60, 0, 30].map(async (ms) => {
        await ctx.step("load", () => sleep(ms));
        return ctx.step("draft", () => ctx.step("write", () => `${ms} ${build}`));
      }),
    ),
  async open_invoke(ctx) {
    const charged = await ctx.step("charge", work, { undo: work });
    await ctx.invoke("process", "parcel", { queue: "paused" });
    return [charged, await ctx.step("notify", work)];
  },
  async rolls_back(ctx) {
    await ctx.step("charge", work, { undo: work });
    await ctx.waitForEvent("upgraded");
    throw new Error("out of stock");
  },
  async rolls_back_past_step(ctx) {
    await ctx.step("charge", work, { undo: work });
    await ctx.step("receipt", work, { undo: "none" });
    await ctx.waitForEvent("upgraded");
    throw new Error("out of stock");
  },
  final_step: async (ctx) => [
    await ctx.step("charge", work, { undo: work }),
    await ctx.step("ship", work, { final: true }),
  ],
  async clock(ctx) {
    const now = await ctx.now();
    await ctx.sleepUntil("soon", new Date(now.getTime() + 10));
    return now.getTime() === (await ctx.step("first reading", () => now.getTime()));
  },
  patch: (ctx) => ctx.step(ctx.patched("renamed") ? "new name" : "old name", work),
  step_backoff: (ctx) =>
    ctx.step("card", charge, { maxAttempts: 2, backoff: { type: "fixed", delayMs: BACKOFF_MS } }),
  open_list: (ctx) =>
    ctx.each("parcels", ["a", "b", "c"], { key: String, concurrency: 2 }, async (item) => {
      const packed = await ctx.step("pack", work);
      await ctx.invoke("process", item, { queue: "paused" });
      return `${item} ${packed} ${await ctx.step("notify", work)}`;
    }),
  async fallback_step(ctx) {
    try {
      return await ctx.step("card", charge);
    } catch (error) {
      return [codeOf(error), await ctx.step("invoice", work)];
    }
  },
  async retry_helper(ctx) {
    for (let failures = 0; ; failures++) {
      try {
        return [failures, await ctx.step("card", failures < 2 ? charge : work)];
      } catch {
        await ctx.sleep(`backoff ${failures}`, 10);
      }
    }
  },
  async timer_wins(ctx) {
    let finish = () => {};
    const finished = new Promise((resolve) => (finish = () => resolve("step")));
    // A task that stops at the next step first waits for this one.
    const slow = ctx.step("slow", () => Promise.race([finished, sleep(5_000, "step")]));
    const winner = await Promise.race([slow, sleep(200, "timer")]);
    const next = await ctx.step(`after ${String(winner)}`, work);
    finish();
    await slow;
    return [winner, next];
  },
  sleep_wins: (ctx) => race(ctx, "late", 10),
  event_wins: (ctx) => race(ctx, "early", DAY_MS),
  open_race: (ctx) => race(ctx, "late", DAY_MS),
  pipelines: (ctx) =>
    Promise.all(
      [60, 0, 30].map(async (ms) => {
        const fetched = await ctx.step(`fetch ${ms}`, () => sleep(ms, ms));
        return ctx.step(`store ${ms}`, () => `${fetched} ${build}`);
      }),
    ),
  async timestamped_children(ctx) {
    for (const item of [1, 2, 3]) await ctx.submit("process", `${item} at ${Date.now()}`);
    return ctx.step("submitted", work);
  },
  async finished_children(ctx) {
    const counts = [];
    for (const batch of [["a", "b"], ["c"]]) {
      await Promise.all(batch.map((item) => ctx.submit("process", item)));
      counts.push((await ctx.waitForChildren()).completed);
    }
    return counts;
  },
  async unfinished_children(ctx) {
    for (const item of ["same", "same"]) await ctx.submit("process", item, { queue: "paused" });
    return (await ctx.waitForChildren()).completed;
  },
};

/**
 * @param {import("taskmesh/worker").HandlerContext} ctx
 * @param {string} event
 * @param {number} sleepMs
 */
async function race(ctx, event, sleepMs) {
  const winner = await Promise.race([
    ctx.waitForEvent(event).then(() => "event"),
    ctx.sleep("limit", sleepMs).then(() => "sleep"),
  ]);
  return [winner, await ctx.step(`after ${winner}`, work)];
}

/** @type {import("taskmesh/worker").Handler} */
async function handle({ data }, ctx) {
  const outcome = await HANDLERS[/** @type {{ name: string }} */ (data).name]?.(ctx);
  await ctx.waitForEvent("upgraded");
  return { outcome, last: await ctx.step("last", work) };
}

await sdk
  .createWorker({
    nodes: String(process.env["TASKMESH_NODES"]).split(","),
    token: process.env["TASKMESH_TOKEN"],
    handlers: { typescript: handle, ...("workflow" in sdk && { declared: sdk.workflow(handle) }) },
  })
  .start();
