// An application process that runs a mesh's tasks. Arguments: NODES CONCURRENCY
import { createWorker } from "../../dist/sdk/worker/index.js";
import handlers from "./own-handlers.mjs";

const [nodes = "", concurrency] = process.argv.slice(2);
const worker = createWorker({
  nodes: nodes.split(","),
  handlers,
  name: "application",
  labels: ["application"],
  concurrency: Number(concurrency),
});
await worker.start();
process.send?.("ready");
// Exit even if the benchmark was killed.
process.on("disconnect", () => process.exit());
