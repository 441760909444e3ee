// A worker for the multi-step order test. It appends every execution and commit of a step to a shared journal.
import { randomUUID } from "node:crypto";
import { appendFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { createWorker } from "taskmesh/worker";

/** Long enough that steps are in flight when a fault is injected. */
const STEP_MS = 40;
const [nodes = "", journal = "", mode] = process.argv.slice(2);
/** Makes sure that at least one step is in flight when this worker is killed. */
let hangsNextStep = mode === "hang";

await createWorker({
  nodes: nodes.split(","),
  concurrency: 15,
  handlers: {
    order: async ({ id }, ctx) => {
      const step = async (/** @type {string} */ name) => {
        const record = (/** @type {string | null} */ committed) =>
          appendFileSync(journal, `${JSON.stringify({ id, name, fence: ctx.fence, committed })}\n`);
        const value = await ctx.step(name, () => {
          record(null);
          const ms = hangsNextStep ? 3_600_000 : STEP_MS;
          hangsNextStep = false;
          return sleep(ms, randomUUID());
        });
        record(value);
        return value;
      };
      const reserve = await step("reserve");
      const charge = await step("charge");
      const approval = await ctx.waitForEvent("approval");
      return { reserve, charge, approval, ship: await step("ship") };
    },
    audit: (_, ctx) => ctx.results(),
  },
}).start();
process.stdout.write("attached\n");
