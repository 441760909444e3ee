// A sandboxed processor. Its calls return as soon as they are sent to the worker, so they pile up there.

/** @param {import("bullmq").SandboxedJob<{rows: number, withProgress: boolean}>} job */
export default async function logRows(job) {
  for (let row = 1; row <= job.data.rows; row += 1) {
    await Promise.resolve(job.log(`row ${row}`));
    if (job.data.withProgress) await job.updateProgress({ row });
  }
}
