// A worker whose tasks suspend. Each step returns the name of the build that ran it, which is this
// program's argument, so a result shows whether a recorded step ran again.
import { createWorker } from "taskmesh/worker";

const build = String(process.argv[2]);

await createWorker({
  nodes: String(process.env["TASKMESH_NODES"]).split(","),
  token: process.env["TASKMESH_TOKEN"],
  handlers: {
    sleeper: async ({ data }, ctx) => {
      const before = await ctx.step("before", () => build);
      await ctx.sleep("nap", Number(data));
      return { before, after: await ctx.step("after", () => build) };
    },
    approval: async (_, ctx) => {
      const before = await ctx.step("before", () => build);
      const event = await ctx.waitForEvent("approved");
      return { before, event, after: await ctx.step("after", () => build) };
    },
    parent: async (_, ctx) => {
      await ctx.submit("process", "child", { queue: "paused" });
      const { total, completed } = await ctx.waitForChildren();
      return { total, completed };
    },
  },
}).start();
console.log("started");
