// Books a trip. If one action fails permanently, the saga undoes the others.
import { connect, defineTasks, task } from "taskmesh/client";
import { createWorker, NonRetryableError, workflow } from "taskmesh/worker";

const nodes = process.env["TASKMESH_NODES"] ?? "localhost:50051";
const tasks = defineTasks({ trip: task<{ card: string }, string>({ maxAttempts: 5 }) });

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
    trip: workflow(async ({ id, data: { card } }, ctx) => {
      const run = (action: string) => ctx.step(action, () => call(action, { tripId: id, card }));
      const undos: string[] = [];
      try {
        undos.unshift("cancel flight");
        await run("book flight");
        undos.unshift("cancel hotel");
        await run("book hotel");
        undos.unshift("void charge");
        await run("charge card");
        return "booked";
      } catch (error) {
        for (const undo of undos) await run(undo);
        return `rolled back after ${String(error)}`;
      }
    }),
  },
});
await worker.start();

const client = await connect({ nodes, tasks });
for (const card of ["valid", "expired"]) {
  const trip = await client.submit("trip", { card });
  console.log("=>", await trip.result());
}

await Promise.all([worker.stop(), client.close()]);
