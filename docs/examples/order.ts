// A worker for orders: reserve, charge, wait for approval, ship.
import { createWorker, defineTasks, task, workflow } from "taskmesh/worker";

/** Replace this with calls to your services. The key lets them detect a repeated call. */
function call(action: string, item: string, idempotencyKey: string): string {
  console.log(action, item);
  return `${action}-${idempotencyKey}`;
}

await createWorker({
  nodes: process.env["TASKMESH_NODES"] ?? "localhost:50051",
  tasks: defineTasks({ order: task<{ item: string }>() }),
  handlers: {
    order: workflow(async ({ id, data: { item } }, ctx) => {
      await ctx.step("reserve", () => call("reserve", item, id));
      const payment = await ctx.step("charge", () => call("charge", item, id));
      const approved = await ctx.waitForEvent("approval", { timeoutMs: 86_400_000 });
      if (approved !== true) {
        return { payment, refund: await ctx.step("refund", () => call("refund", item, id)) };
      }
      return { payment, parcel: await ctx.step("ship", () => call("ship", item, id)) };
    }),
  },
}).start();
