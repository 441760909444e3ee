// Runs an external worker process, as an application would, with the named handlers from journal-handlers.mjs.
// Prints a line once it is attached.
import { createWorker } from "../../dist/sdk/worker/index.js";
import { handlersOf } from "./journal-handlers.mjs";

const [name = "", nodes = "", types = "", concurrency = "4", credentials = "{}"] =
  process.argv.slice(2);
const all = Object.entries(handlersOf(name));
const handlers = Object.fromEntries(
  all.filter(([type, handler]) => types.split(",").includes(type) && typeof handler === "function"),
);
const worker = createWorker({
  .../** @type {import("../../src/sdk/client/credentials.js").Credentials} */ (
    JSON.parse(credentials)
  ),
  name,
  nodes: nodes.split(","),
  handlers: /** @type {Record<string, (task: unknown, context: unknown) => unknown>} */ (handlers),
  concurrency: Number(concurrency),
  stopGraceMs: 5_000,
});
await worker.start();
process.stdout.write(`attached ${String(worker.id)}\n`);
