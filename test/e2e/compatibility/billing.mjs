// The worker of stored-billing.ts. Its argument names the build that runs it, which the handlers return or stream.
import { defineTasks, task } from "taskmesh/client";
import { createWorker, NonRetryableError, workflow } from "taskmesh/worker";

const DAY_MS = 86_400_000;
const build = String(process.argv[2]);
const never = () => new Promise(() => {});

await createWorker({
  nodes: String(process.env["TASKMESH_NODES"]).split(","),
  token: process.env["TASKMESH_TOKEN"],
  // The next build waits this long for the tasks that were running.
  leaseMs: 3_000,
  tasks: defineTasks({
    invoice: task({ queue: "billing", maxAttempts: 7, onDead: "alert" }),
    alert: task({ queue: "paused" }),
    statement: task(),
    collect: task(),
    transfer: task(),
    lookup: task(),
    export: task({ timeoutMs: DAY_MS }),
  }),
  handlers: {
    invoice() {
      throw new NonRetryableError(`no address in ${build}`);
    },
    alert: ({ data }) => data,
    statement: workflow(async (_, ctx) => {
      await ctx.step("heading", () => ctx.stream({ text: "Zoë 🧾", build }));
      await ctx.waitForEvent("closed");
      await ctx.step("total", () => ctx.stream({ text: "42", build }));
    }),
    collect: workflow(async (_, ctx) => {
      await ctx.submit("process", "reminder", { delayMs: DAY_MS, onParentFailure: "cancel" });
      await ctx.waitForEvent("due");
      await ctx.step("debit", () => {
        if (build === "released") throw new NonRetryableError("declined");
      });
      await ctx.waitForEvent("settled");
    }),
    // The step times out, so the rollback stops until an operator says whether it took effect.
    transfer: workflow((_, ctx) =>
      ctx.step("send", never, { timeoutMs: 10, maxAttempts: 1, undo() {} }),
    ),
    // The step's result cannot be stored, so the task stops until an operator provides one.
    lookup: workflow(async (_, ctx) => {
      const account = await ctx.step("find", () => new Set([1]));
      await ctx.waitForEvent("confirmed");
      return account;
    }),
    export: {
      batch: { size: 2, waitMs: 100 },
      handler: (tasks) => (build === "released" ? never() : tasks.map(({ data }) => [data, build])),
    },
  },
}).start();
console.log("started");
