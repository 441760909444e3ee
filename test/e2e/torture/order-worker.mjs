// A worker for the multi-step order test. It appends every execution and commit of a step to a shared journal.
import { randomUUID } from "node:crypto";
import { appendFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { createWorker, NonRetryableError } from "taskmesh/worker";

/** Long enough that steps are in flight when a fault is injected. */
const STEP_MS = 40;
const [nodes = "", journal = "", mode] = process.argv.slice(2);
/** Makes sure that at least one step is in flight when this worker is killed. */
let hangsNextStep = mode === "hang";

await createWorker({
  nodes: nodes.split(","),
  concurrency: 15,
  // The rejected orders would fill the test's output.
  log: () => undefined,
  handlers: {
    order: async ({ id }, ctx) => {
      const record = (/** @type {object} */ entry) =>
        appendFileSync(journal, `${JSON.stringify({ id, fence: ctx.fence, ...entry })}\n`);
      /** @type {(name: string, step: import("taskmesh/worker").StepContext) => Promise<string>} */
      const perform = (name, { idempotencyKey }) => {
        record({ name, key: idempotencyKey, committed: null });
        const ms = hangsNextStep ? 3_600_000 : STEP_MS;
        hangsNextStep = false;
        return sleep(ms, randomUUID());
      };
      const step = async (/** @type {string} */ name) => {
        const committed = await ctx.step(name, (context) => perform(name, context), {
          undo: (result, context) => perform(`undo ${result}`, context),
        });
        record({ name, committed });
        return committed;
      };
      const reserve = await step("reserve");
      const charge = await step("charge");
      const approval = await ctx.waitForEvent("approval");
      if (approval === false) throw new NonRetryableError("rejected");
      return { reserve, charge, approval, ship: await step("ship") };
    },
    audit: (_, ctx) => ctx.results(),
  },
}).start();
process.stdout.write("attached\n");
