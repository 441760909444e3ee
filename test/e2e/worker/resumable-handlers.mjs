// Handlers that mix steps with native timers. Each is exported for the handler host and for a thread.
import { setTimeout } from "node:timers/promises";

/** @type {Record<string, import("../../../src/worker/attempts/handler.js").TaskHandler>} */
export const handlers = {
  timer: (_, ctx) => Promise.race([ctx.waitForEvent("approval"), setTimeout(1_500, "timer")]),
  order: async (_, ctx) => {
    const check = ctx.step("check", () => setTimeout(1_200, "ship"));
    const action = await Promise.race([check, setTimeout(300, "refund")]);
    await ctx.step(action, () => action);
    await ctx.sleep("nap", 1_500);
    return action;
  },
};

export default Object.fromEntries(
  Object.entries(handlers).flatMap(([name, handler]) => [
    [`host-${name}`, handler],
    [`thread-${name}`, { handler, thread: true }],
  ]),
);
