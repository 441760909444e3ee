// Kills a process whose workers share one stream to a follower.
import { spawn } from "node:child_process";
import { once } from "node:events";
import { setDefaultBackendFactory } from "bullmq";
import { expect, onTestFinished, test } from "vitest";
import { SUPPORTED_VERSION } from "../../../src/queue/state/mesh-version.js";
import { taskmeshBackend } from "../../../src/sdk/bullmq/index.js";
import { Application, HOUR_MS, waitForCounts } from "../../e2e/sdk/bullmq/application.js";
import { buildCli, packageRoot, plainEnvironment } from "../../support/built-cli.js";
import { startMesh } from "../../support/start-mesh.js";
import { waitFor } from "../../support/wait-for.js";

test("a crash frees every job of every open worker, but none of one that was closed by force", async () => {
  buildCli();
  const mesh = await startMesh();
  onTestFinished(() => mesh.close());
  await waitFor("the mesh is upgraded", () => mesh.http.supportsVersion(SUPPORTED_VERSION));
  const options = { nodes: [mesh.addressOf(await mesh.follower())], timeoutMs: 60_000 };
  setDefaultBackendFactory(taskmeshBackend(options));
  onTestFinished(() => setDefaultBackendFactory(undefined));
  const app = new Application("forced", { host: "127.0.0.1", port: 0 });
  onTestFinished(() => app.close());
  const names = [app.name, "second", "third"];
  const queues = names.map((name) => app.queue({}, name));
  for (const queue of queues) await queue.addBulk(["a", "b"].map((name) => ({ name, data: {} })));
  const program = `
    const { Worker, setDefaultBackendFactory } = await import("bullmq");
    const { taskmeshBackend } = await import("taskmesh/bullmq");
    setDefaultBackendFactory(taskmeshBackend(${JSON.stringify(options)}));
    const options = { connection: {}, concurrency: 2, lockDuration: ${HOUR_MS} };
    const workers = [];
    for (const name of ${JSON.stringify(names)})
      await new Promise((started) => workers.push(
        new Worker(name, (job) => new Promise(() => job.name === "b" && started()), options).on("error", () => {})));
    await workers[0].close(true);
    // A round trip to each witness.
    setTimeout(() => console.log("running"), 2_000);`;
  const child = spawn(process.execPath, ["--input-type=module", "-e", program], {
    cwd: packageRoot,
    env: plainEnvironment(),
  });
  onTestFinished(() => void child.kill("SIGKILL"));
  await once(child.stdout, "data");

  child.kill("SIGKILL");

  for (const queue of queues.slice(1)) await waitForCounts(queue, { waiting: 2 });
  expect(await app.queue().getActiveCount()).toBe(2);
});
