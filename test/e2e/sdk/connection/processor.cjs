// A sandboxed processor that reads its own queue, which needs the worker's connection options.
const { Queue } = require("bullmq");

/** @param {import("bullmq").SandboxedJob} job */
module.exports = async ({ queueName }) => {
  const queue = new Queue(queueName, { connection: {} });
  const count = await queue.getActiveCount();
  await queue.close();
  return count;
};
