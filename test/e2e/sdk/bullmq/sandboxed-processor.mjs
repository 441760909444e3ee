// A processor that BullMQ loads in a child process or a thread.

/** @param {import("bullmq").SandboxedJob<unknown>} job */
export default async function double(job) {
  if (typeof job.data !== "number") throw new Error(`${String(job.data)} is not a number`);
  job.log(`doubling ${job.data}`);
  await job.updateProgress(100);
  return job.data * 2;
}
