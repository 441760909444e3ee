// Tests races against native timers on a real mesh, in every place where a handler can run.
import { spawn } from "node:child_process";
import path from "node:path";
import { afterAll, beforeAll, expect, onTestFinished, test } from "vitest";
import type { StepPageJson } from "../../../src/contract/resources/step.js";
import { SUPPORTED_VERSION } from "../../../src/queue/state/mesh-version.js";
import { packageRoot } from "../../support/built-cli.js";
import { MeshProcess } from "../../support/mesh-process.js";
import { waitFor } from "../../support/wait-for.js";

const MODULE = path.join(packageRoot, "test/e2e/worker/resumable-handlers.mjs");
let mesh: MeshProcess;

beforeAll(async () => {
  mesh = await MeshProcess.start({ config: { worker: { handlers: MODULE } } });
  await waitFor("the mesh has reached the latest version", () =>
    mesh.http.supportsVersion(SUPPORTED_VERSION),
  );
}, 180_000);
afterAll(() => mesh.close());

function startWorker() {
  const program = `import { createWorker } from "taskmesh/worker";
    import { handlers } from ${JSON.stringify(MODULE)};
    const own = { "app-timer": handlers.timer, "app-order": handlers.order };
    await createWorker({ nodes: "127.0.0.1:${mesh.ports[1]}", handlers: own }).start();`;
  const worker = spawn(process.execPath, ["--input-type=module", "-e", program], {
    cwd: packageRoot,
  });
  onTestFinished(() => void worker.kill("SIGKILL"));
  return worker;
}

const submit = async (type: string) =>
  (await waitFor("the type is known", () => mesh.http.submit({ type }))).id;

test.for(["host", "thread", "app"])("a native timer wins its races in the %s", async (place) => {
  if (place === "app") startWorker();
  const [timer, order] = [await submit(`${place}-timer`), await submit(`${place}-order`)];

  expect(await mesh.http.waitUntilFinished(timer)).toMatchObject({
    status: "completed",
    result: "timer",
  });
  expect(await mesh.http.waitUntilFinished(order)).toMatchObject({
    status: "completed",
    result: "refund",
  });
  const { steps } = await mesh.http.expectOk<StepPageJson>("GET", `/tasks/${order}/steps`);
  expect(steps.map(({ name }) => name).toSorted()).toEqual(["check", "nap", "refund"]);
});

test("a task is replayed if its worker dies while a native timer runs", async () => {
  const worker = startWorker();
  const id = await submit("app-timer");
  await waitFor("the task is suspended", async () => (await mesh.http.task(id)).history.length > 0);

  worker.kill("SIGKILL");
  startWorker();

  expect(await mesh.http.waitUntilFinished(id)).toMatchObject({
    status: "completed",
    result: "timer",
  });
});
