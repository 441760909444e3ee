// A sandboxed processor that adds a job with a queue of its own.
import { Queue } from "bullmq";

/** @param {import("bullmq").SandboxedJob<unknown>} job */
export default async function addNext(job) {
  const queue = new Queue(`${job.queueName}-next`, { connection: { host: "127.0.0.1", port: 0 } });
  await queue.add("next", {}).finally(() => queue.close());
}
