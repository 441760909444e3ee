// Books a trip. If one action fails permanently, the saga undoes the others.
import { connect, defineTasks, task } from "taskmesh/client";
import { createWorker, type HandlerContext, NonRetryableError } from "taskmesh/worker";

const nodes = process.env["TASKMESH_NODES"] ?? "localhost:50051";
const tasks = defineTasks({ trip: task<{ card: string }, string>({ maxAttempts: 5 }) });

const ACTIONS = [
  { run: "book flight", undo: "cancel flight" },
  { run: "book hotel", undo: "cancel hotel" },
  { run: "charge card", undo: "void charge" },
];

/** Commits a permanent failure as the step's result, so that no retry can reverse the decision. */
function failureOf(ctx: HandlerContext, name: string, run: () => Promise<void>) {
  return ctx.step(name, async () => {
    try {
      await run();
      return null;
    } catch (error) {
      if (error instanceof NonRetryableError || ctx.isLastAttempt) return String(error);
      throw error;
    }
  });
}

// A stand-in for your services. The first call to cancel a flight fails.
const outages = new Set(["cancel flight"]);
function call(action: string, request: { tripId: string; card: string }): Promise<void> {
  console.log(action);
  if (outages.delete(action)) return Promise.reject(new Error("service unavailable"));
  const isDeclined = action === "charge card" && request.card === "expired";
  return isDeclined ? Promise.reject(new NonRetryableError("card declined")) : Promise.resolve();
}

const worker = createWorker({
  nodes,
  tasks,
  handlers: {
    trip: async ({ id, data: { card } }, ctx) => {
      const request = { tripId: id, card };
      const undos: string[] = [];
      for (const { run, undo } of ACTIONS) {
        undos.unshift(undo);
        const failure = await failureOf(ctx, run, () => call(run, request));
        if (failure === null) continue;
        for (const name of undos) await ctx.step(name, () => call(name, request));
        return `rolled back after ${failure}`;
      }
      return "booked";
    },
  },
});
await worker.start();

const client = await connect({ nodes, tasks });
for (const card of ["valid", "expired"]) {
  const trip = await client.submit("trip", { card });
  console.log("=>", await trip.result());
}

await Promise.all([worker.stop(), client.close()]);
