// A suspended run in an application's thread that continues stops its task through the mesh.
import { afterAll, beforeAll, expect, onTestFinished, test } from "vitest";
import { createWorker } from "taskmesh/worker";
import type { TaskView } from "../../support/mesh-http.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";

let mesh: TestMesh;

beforeAll(async () => {
  mesh = await startMesh({ worker: { leaseMs: 3_000 } });
});
afterAll(() => mesh.close());

test("a suspended run that wins a race against its wait stops its task", async () => {
  const type = "races";
  const io = Promise.withResolvers<string>();
  const worker = createWorker({
    nodes: mesh.addressOf("n1"),
    stopOnSignals: false,
    log: () => undefined,
    handlers: {
      [type]: (_task, ctx) => Promise.race([ctx.waitForEvent("never"), io.promise]),
    },
  });
  onTestFinished(() => worker.stop());
  await worker.start();
  const { id } = await mesh.http.submit({ type });
  await expect
    .poll(async () => (await mesh.http.expectOk<TaskView>("GET", `/tasks/${id}`)).history)
    // On a starved machine, the worker may lose its lease once before the task suspends.
    .toContainEqual(expect.objectContaining({ outcome: "suspended" }));

  io.resolve("read");

  expect(await mesh.http.waitUntilFinished(id)).toMatchObject({
    status: "dead",
    stopped: true,
    error: {
      message: expect.stringContaining("continued while its task was suspended") as unknown,
    },
  });
});
