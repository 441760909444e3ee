// Runs the tasks of tasks.mjs.
import { setTimeout as sleep } from "node:timers/promises";
import { createWorker, NonRetryableError, workflow } from "taskmesh/worker";
import { failInOutage, isOutage, record } from "./services.mjs";
import { tasks } from "./tasks.mjs";

const handlers = {
  email: ({ id, data }) => record(data.id, data.text, id),
  remind: ({ data }) => record(data.id, `remind on ${data.at.slice(0, 10)}`),
  webhook: ({ data, attempt }) => {
    record(data.id, `attempt ${attempt}`);
    failInOutage();
  },
  invoice: ({ data }) => {
    if (isOutage()) throw new NonRetryableError("the customer has no address");
    record(data.id, "invoice");
  },
  export: async ({ data }, ctx) => {
    while (isOutage()) await sleep(200, undefined, { signal: ctx.signal });
    record(data.id, "export");
    return 7;
  },
  summary: async ({ data }, ctx) => {
    const [{ result }] = await ctx.results();
    record(data.id, `${result} rows`);
  },
  post: ({ data }) => {
    if (data.amount === 100) failInOutage();
    record(data.id, `post ${data.amount}`);
  },
  resize: ({ data }) => data.file.length,

  order: workflow(async ({ data: { id } }, ctx) => {
    const call = (effect, step) => record(id, effect, step.idempotencyKey);
    await ctx.step("reserve", (step) => call("reserve", step), {
      undo: (_, step) => call("release", step),
    });
    await ctx.step("charge", (step) => call("charge", step), {
      undo: (_, step) => call("refund", step),
    });
    await ctx.step("receipt", () => record(id, "receipt", id), { undo: "none" });
    const approved = await ctx.waitForEvent("approval", { timeoutMs: 86_400_000 });
    if (approved !== true) throw new NonRetryableError("the order was not approved");
    await ctx.step("ship", (step) => call("ship", step), {
      undo: (_, step) => call("recall", step),
    });
  }),
  trip: workflow(async ({ data: { id } }, ctx) => {
    await ctx.step("flight", () => record(id, "book flight"), {
      undo: () => {
        failInOutage();
        record(id, "cancel flight");
      },
    });
    await ctx.step("hotel", () => record(id, "book hotel"), {
      undo: () => record(id, "cancel hotel"),
    });
    const decline = () => {
      throw new NonRetryableError("card declined");
    };
    await ctx.step("charge", decline, { undo: () => record(id, "refund") });
  }),
  subscription: workflow(async ({ data: { id } }, ctx) => {
    for (let month = 1; await ctx.step("active", isOutage); month++) {
      await ctx.step("charge", (step) => record(id, `month ${month}`, step.idempotencyKey), {});
      await ctx.sleep("month", 4_000);
    }
  }),
  trial: async ({ data: { id } }, ctx) => {
    const started = await ctx.step("start", () => {
      record(id, "welcome");
      return { at: new Date("2030-01-31T09:00Z") };
    });
    await ctx.waitForEvent("approval");
    await ctx.step("convert", () => record(id, `customer since ${started.at.slice(0, 10)}`));
  },
  album: workflow(async ({ data: { id, files } }, ctx) => {
    await Promise.all(files.map((file) => ctx.submit("resize", { file }, { key: file })));
    const children = await ctx.waitForChildren();
    let bytes = 0;
    for await (const { result } of children.results()) bytes += result;
    await ctx.step("publish", () => record(id, `${children.completed} files, ${bytes} bytes`));
  }),
  avatar: workflow(async ({ data: { id, file } }, ctx) => {
    const bytes = await ctx.invoke("resize", { file });
    await ctx.step("publish", () => record(id, `${String(bytes)} bytes`));
  }),
};

const worker = createWorker({ tasks, handlers, stopGraceMs: 1_000 });
process.on("SIGTERM", () => void worker.stop());
await worker.start();
