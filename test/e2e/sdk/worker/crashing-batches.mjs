// A worker whose process dies if a batch contains the poison task. Arguments: NODES
import { setTimeout as sleep } from "node:timers/promises";
import { createWorker } from "taskmesh/worker";

/** @type {import("taskmesh/worker").BatchHandler} */
const handler = async (tasks) => {
  if (tasks.some(({ data }) => data === "poison")) process.kill(process.pid, "SIGKILL");
  await sleep(20);
};

await createWorker({
  nodes: process.argv[2]?.split(",") ?? [],
  handlers: { crashing: { batch: { size: 50, waitMs: 300 }, handler } },
}).start();
