// Measures the memory that a waiting job takes in Redis.
import { randomUUID } from "node:crypto";
import { setDefaultBackendFactory } from "bullmq";
import { expect, onTestFinished, test } from "vitest";
import { taskmeshBackend } from "../../../../src/sdk/bullmq/index.js";
import { usedBytes } from "../../../support/redis-server.js";
import { startMesh } from "../../../support/start-mesh.js";
import { Application } from "./application.js";

/** Redis's hash tables are then three quarters full. */
const JOBS = 6_000;
const BATCH = 500;

test("a small waiting job with a jobId takes at most 1,600 bytes", async () => {
  const mesh = await startMesh();
  setDefaultBackendFactory(taskmeshBackend({ nodes: [mesh.addressOf("n1")], timeoutMs: 60_000 }));
  const app = new Application("emails", { host: "127.0.0.1", port: 0 });
  onTestFinished(async () => {
    await app.close();
    setDefaultBackendFactory(undefined);
    await mesh.close();
  });
  const queue = app.queue();
  const job = () => ({ name: "send", data: { user: 123 }, opts: { jobId: randomUUID() } });
  const bytesAfter = async (batches: number): Promise<number> => {
    for (let n = 0; n < batches; n += 1) await queue.addBulk(Array.from({ length: BATCH }, job));
    // A read waits until Redis has applied the additions.
    await queue.getWaitingCount();
    return usedBytes(mesh.redis);
  };

  // The first half loads the scripts, and the second shows what a job adds.
  const before = await bytesAfter(JOBS / BATCH / 2);
  const bytesPerJob = ((await bytesAfter(JOBS / BATCH / 2)) - before) / (JOBS / 2);

  expect(await queue.getWaitingCount()).toBe(JOBS);
  expect(bytesPerJob).toBeLessThanOrEqual(1_600);
});
