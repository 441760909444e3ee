// An application after a bad deploy: two of its handlers throw, and so does a child in its BullMQ flow.
import { FlowProducer, Queue, setDefaultBackendFactory, Worker } from "bullmq";
import { taskmeshBackend } from "taskmesh/bullmq";
import { createWorker } from "taskmesh/worker";

const [nodes = ""] = process.argv.slice(2);
const failWith = (/** @type {string} */ message) => () => Promise.reject(new Error(message));

setDefaultBackendFactory(taskmeshBackend({ nodes }));
const options = { connection: {} };
const children = [{ name: "render-pdf", queueName: "billing" }];
await new FlowProducer(options).add({ name: "invoice", queueName: "billing", children });
await new Queue("billing", options).upsertJobScheduler("close-year", { pattern: "0 3 1 1 *" });
await new Worker("billing", failWith("the font is missing"), options).waitUntilReady();

const handlers = {
  send: () => "sent",
  charge: failWith("PAYMENT_URL is not set"),
  backup: failWith("the disk is full"),
};
await createWorker({ name: "shop", nodes, handlers }).start();
