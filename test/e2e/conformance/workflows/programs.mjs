// The programs of the workflow table, written as a user would. The Python files contain the same ones.
import { readFile } from "node:fs/promises";
import { connect } from "node:net";
import { json } from "node:stream/consumers";
import { createWorker, workflow } from "taskmesh/worker";

/** @typedef {import("taskmesh/worker").HandlerContext} Context */
/** @typedef {{ id: string, data: { run: string, row: string, wait_ms: number } }} Task */
/** @typedef {(task: Task, ctx: Context) => Promise<unknown>} Program */

const [nodes = "", port = "", sdk = "", release = ""] = process.argv.slice(2);
const MAIL = `${sdk}.mail`;

/**
 * Calls the test's services. See deployment.ts.
 * @param {Task} task
 * @param {string} action
 */
async function call({ id, data }, action) {
  const socket = connect(Number(port), "127.0.0.1");
  socket.write(`${JSON.stringify([data.run, id, action])}\n`);
  const { value, error } = /** @type {{ value: string, error?: string }} */ (await json(socket));
  if (error !== undefined) throw new Error(error);
  return value;
}

/** @param {Task} task */
const unsent = async (task) => (await call(task, "unsent")).split(" ");

/** @satisfies {Record<string, Program>} */
const programs = {
  async saga(task, ctx) {
    await ctx.step("book", () => call(task, "book"));
    try {
      await ctx.step("charge", () => call(task, "charge"));
    } catch (error) {
      await ctx.step("cancel", () => call(task, "cancel"));
      throw error;
    }
    await ctx.step("confirm", () => call(task, "confirm"));
  },

  async purchase(task, ctx) {
    await ctx.step("book", () => call(task, "book"), { undo: () => call(task, "cancel") });
    await ctx.step("charge", () => call(task, "charge"), {
      undo: (payment) => call(task, `refund ${payment}`),
    });
    await ctx.invoke(MAIL, { run: task.data.run, row: "a" });
    await ctx.step("ship", () => call(task, "ship"));
  },

  async subscription(task, ctx) {
    for (const month of ["1", "2"]) {
      await ctx.step("charge", () => call(task, `charge ${month}`));
      if (release === "new" && ctx.patched("receipt"))
        await ctx.step("receipt", () => call(task, `receipt ${month}`));
      if (month === "1") await ctx.waitForEvent("approval");
    }
  },

  async newsletter(task, ctx) {
    for (const row of ["a", "b", "c"]) await ctx.submit(MAIL, { run: task.data.run, row });
    const { completed, total } = await ctx.waitForChildren();
    if (completed < total) {
      await ctx.submit(MAIL, { run: task.data.run, row: "alert" });
      throw new Error("some mails failed");
    }
    await ctx.step("report", () => call(task, `report ${completed}/${total}`));
  },

  async cleanup(task, ctx) {
    await ctx.step("create", () => call(task, "create"));
    try {
      await ctx.sleep("boot", task.data.wait_ms);
      await ctx.step("build", () => call(task, "build"));
    } finally {
      await ctx.step("destroy", () => call(task, "destroy"));
    }
  },

  async fallback(task, ctx) {
    try {
      await ctx.step("card", () => call(task, "card"));
    } catch {
      await ctx.step("invoice", () => call(task, "invoice"));
    }
    await ctx.step("ship", () => call(task, "ship"));
  },

  async dispatcher(task, ctx) {
    for (const row of await unsent(task)) {
      await ctx.submit(MAIL, { run: task.data.run, row, at: performance.now() }, { key: row });
      await ctx.step(`mark ${row}`, () => call(task, `mark ${row}`));
    }
  },

  async keyless(task, ctx) {
    for (const row of await unsent(task)) {
      await ctx.submit(MAIL, { run: task.data.run, row });
      await call(task, `mark ${row}`);
    }
  },

  async timestamped(task, ctx) {
    await ctx.submit(MAIL, { run: task.data.run, row: "a", at: performance.now() });
    await call(task, "mark a");
  },

  async fanout(task, ctx) {
    const rows = (await ctx.step("list", () => call(task, "list"))).split(" ");
    await Promise.all(
      rows.map((row) => ctx.submit(MAIL, { run: task.data.run, row }, { key: row })),
    );
    const { completed, total } = await ctx.waitForChildren();
    await ctx.step("report", () => call(task, `report ${completed}/${total}`));
  },

  async lookup(task, ctx) {
    const { run } = task.data;
    const row = await ctx.step("lookup", () => call(task, "lookup"));
    await ctx.submit(MAIL, { run, row }, { key: "customer" });
    await ctx.submit(MAIL, { run, row: "audit" }, { key: "audit" });
    await ctx.submit(MAIL, { run, row: `copy ${row}` });
    await ctx.submit(MAIL, { run, row: "copy audit" });
    const { completed, total, dead } = await ctx.waitForChildren();
    if (dead > 0) throw new Error("a mail failed");
    await ctx.step("report", () => call(task, `report ${completed}/${total}`));
  },

  async approval(task, ctx) {
    await ctx.step("ask", () => call(task, "ask"));
    const answer = await ctx.waitForEvent("approval", { timeoutMs: task.data.wait_ms });
    if (answer === "yes") await ctx.step("ship", () => call(task, "ship"));
    else await ctx.step("refund", () => call(task, "refund"));
  },

  async drip(task, ctx) {
    for (const mail of ["welcome", "tips", "offer"]) {
      await ctx.step("send", () => call(task, mail));
      await ctx.sleep("pause", task.data.wait_ms);
    }
  },

  async agent(task, ctx) {
    let fact = "question";
    for (;;) {
      const tool = await ctx.step("think", () => call(task, `think ${fact}`));
      if (tool === "done") return;
      fact = await ctx.step("tool", () => call(task, tool));
    }
  },

  async chat(task, ctx) {
    for (;;) {
      const text = await ctx.waitForEvent("message", { timeoutMs: task.data.wait_ms });
      if (text === "bye") return;
      if (typeof text === "string") await ctx.step("reply", () => call(task, `reply ${text}`));
      else await ctx.step("nudge", () => call(task, "nudge"));
    }
  },

  async racingchat(task, ctx) {
    for (let waitMs = task.data.wait_ms; ; waitMs = 86_400_000) {
      const text = await Promise.race([ctx.waitForEvent("message"), ctx.sleep("idle", waitMs)]);
      if (text === "bye") return;
      if (typeof text === "string") await ctx.step("reply", () => call(task, `reply ${text}`));
      else await ctx.step("nudge", () => call(task, "nudge"));
    }
  },

  async race(task, ctx) {
    const approve = async () => {
      await ctx.waitForEvent("approval");
      return readFile(import.meta.filename);
    };
    await ctx.step("ask", () => call(task, "ask"));
    const label = await Promise.race([approve(), ctx.sleep("deadline", task.data.wait_ms)]);
    if (label instanceof Buffer) await ctx.step("ship", () => call(task, "ship"));
    else await ctx.step("refund", () => call(task, "refund"));
    await ctx.sleep("delivery", task.data.wait_ms);
    await ctx.step("survey", () => call(task, "survey"));
  },
};

/** @type {Program} */
async function order(task, ctx) {
  await ctx.step("ask", () => call(task, "ask"));
  await ctx.submit(MAIL, { run: task.data.run, row: "a" });
  await ctx.waitForEvent("approval");
  await programs.fallback(task, ctx);
}

/** @type {Record<string, Program>} */
const handlers = {
  [MAIL]: (task) => call(task, `mail ${task.data.row}`),
  [`${sdk}.plainrace`]: (task, ctx) => programs.race(task, ctx),
  [`${sdk}.wrapped`]: release === "old" ? order : workflow(order),
  [`${sdk}.unwrapped`]: release === "old" ? workflow(order) : order,
};
for (const [name, program] of Object.entries(programs))
  handlers[`${sdk}.${name}`] = workflow(program);
await createWorker({ nodes, handlers, concurrency: 200 }).start();
