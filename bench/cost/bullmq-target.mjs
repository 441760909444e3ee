// Loads the BullMQ of a measured build, and directs it to a mesh or to Redis.
import { createRequire } from "node:module";
import { pathToFileURL } from "node:url";

/**
 * Returns BullMQ's classes, and the `connection` option to pass to them.
 * @param {import("./application.js").Target} target
 */
export async function bullmqOf({ checkout, connection }) {
  /** @type {typeof import("bullmq")} */
  const { Queue, Worker, setDefaultBackendFactory } = createRequire(`${checkout}/`)("bullmq");
  if ("url" in connection) return { Queue, Worker, connection };
  /** @type {typeof import("taskmesh/bullmq")} */
  const { taskmeshBackend } = await import(
    pathToFileURL(`${checkout}/dist/sdk/bullmq/index.js`).href
  );
  setDefaultBackendFactory(taskmeshBackend({ ...connection, timeoutMs: 60_000 }));
  return { Queue, Worker, connection: {} };
}
