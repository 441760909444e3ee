// Runs the conformance cases and the guide's order example against both SDKs.
import { spawn } from "node:child_process";
import { once } from "node:events";
import path from "node:path";
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from "vitest";
import { SUPPORTED_VERSION } from "../../../src/queue/state/mesh-version.js";
import { cli, waitForExit, packageRoot, plainEnvironment } from "../../support/built-cli.js";
import { expectQuotes } from "../docs/code-blocks.js";
import { PythonPackage } from "../languages/python-package.js";
import { MeshProcess } from "../../support/mesh-process.js";
import { startMesh } from "../../support/start-mesh.js";
import { waitFor } from "../../support/wait-for.js";
import { CASES, CONCURRENT_CASES } from "./cases.js";
import { Driver } from "./driver.js";

const CONFORMANCE_FOLDER = path.join(packageRoot, "test/e2e/conformance");
const EXAMPLES = path.join(packageRoot, "docs/examples");
const python = new PythonPackage();
let mesh: MeshProcess;
let address: string;

beforeAll(async () => {
  mesh = await MeshProcess.start({ nodes: 1 });
  await waitFor("the mesh supports steps", () => mesh.http.supportsVersion(SUPPORTED_VERSION));
  address = `127.0.0.1:${String(mesh.ports[1])}`;
});
afterAll(() => mesh.close());

describe.for([
  ["typescript", process.execPath, path.join(CONFORMANCE_FOLDER, "node-driver.mjs")],
  ["python-async", python.interpreter, path.join(CONFORMANCE_FOLDER, "python_driver.py"), "async"],
  [
    "python-blocking",
    python.interpreter,
    path.join(CONFORMANCE_FOLDER, "python_driver.py"),
    "blocking",
  ],
] as const)("%s", ([name, ...command]) => {
  let driver: Driver | undefined;
  afterAll(() => driver?.close());

  const cases = name === "python-blocking" ? CASES : { ...CASES, ...CONCURRENT_CASES };
  test.for(Object.entries(cases))("%s", async ([, run], context) => {
    if (command[0] === python.interpreter) python.skipIfMissing(context);
    if (driver === undefined) {
      driver = new Driver(command, address, name);
      await waitFor("the task type is registered", () => driver?.submit([]));
    }
    await run(driver, mesh.http);
  });
});

test.for([
  ["typescript", process.execPath, "killed-worker.mjs"],
  ["python", python.interpreter, "-B", "-m", "taskmesh", "worker", "-A", "killed_worker"],
] as const)(
  "%s: SIGKILL after SIGTERM does not count against a task",
  { timeout: 240_000 },
  async ([name, program, ...args], context) => {
    if (program === python.interpreter) python.skipIfMissing(context);
    // One loss is enough to make the task dead.
    const threeNodeMesh = await startMesh({
      retries: { maxLosses: 1 },
      worker: { leaseMs: 3_000 },
    });
    onTestFinished(() => threeNodeMesh.close());
    const { http } = threeNodeMesh;
    await waitFor("the mesh is upgraded", () => http.supportsVersion(SUPPORTED_VERSION));
    const nodes = [...threeNodeMesh.nodes.keys()].map((id) => threeNodeMesh.addressOf(id)).join();
    let id = "";
    const startWorker = async () => {
      const worker = spawn(program, args, {
        cwd: CONFORMANCE_FOLDER,
        env: plainEnvironment({ TASKMESH_NODES: nodes }),
      });
      onTestFinished(() => void worker.kill("SIGKILL"));
      const started = once(worker.stdout, "data");
      id ||= (
        await waitFor("the task type is registered", () => http.submit({ type: `long-${name}` }))
      ).id;
      await started;
      return worker;
    };

    for (const killsLeader of [false, true]) {
      const worker = await startWorker();
      const leader = await threeNodeMesh.leader();
      worker.kill("SIGTERM");
      await waitFor("the worker is draining", async () =>
        (await http.workers()).some(({ pid, state }) => pid === worker.pid && state === "draining"),
      );
      // This later entry commits only after the entry that records the shutdown.
      await http.submit({ type: "process", data: "" });
      worker.kill("SIGKILL");
      if (killsLeader) threeNodeMesh.kill(leader);
      await waitFor("the task is released", async () => (await http.task(id)).status !== "running");
      expect(await http.task(id)).toMatchObject({ status: "pending", attempts: 0 });
    }
    (await startWorker()).kill("SIGKILL");

    const { status, history } = await http.waitUntilFinished(id);
    expect(status).toBe("dead");
    expect(history.slice(0, 2)).toMatchObject([
      { outcome: "handed_back" },
      { outcome: "handed_back" },
    ]);
  },
);

test.for([
  ["order.ts", process.execPath, "order.ts"],
  ["order.py", python.interpreter, "-B", "-m", "taskmesh", "worker", "-A", "order"],
] as const)("%s runs as printed in the guide", async ([file, program, ...args], context) => {
  expectQuotes("guide/steps.md", file.endsWith(".py") ? "python" : "ts", file);
  if (program === python.interpreter) python.skipIfMissing(context);
  const env = plainEnvironment({ TASKMESH_NODES: address });
  const worker = spawn(program, args, { cwd: EXAMPLES, env });
  const exit = waitForExit(worker);
  onTestFinished(() => void worker.kill("SIGKILL"));
  const taskmesh = async (...cliArgs: string[]): Promise<string> => {
    const { code, stdout, stderr } = await cli([...cliArgs, "--url", mesh.http.url]);
    expect(code, stderr).toBe(0);
    return stdout;
  };
  const submitOrder = async (item: string): Promise<string> => {
    const submit = () => mesh.http.submit({ type: "order", data: { item } });
    const { id } = await waitFor("the task type is registered", submit);
    await expect
      .poll(() => mesh.http.expectOk("GET", `/tasks/${id}/why`))
      .toMatchObject({ reasons: [{ code: "waiting_for_event" }] });
    return id;
  };

  const book = await submitOrder("book");
  expect(await taskmesh("steps", book)).toMatch(
    /reserve +run +completed.*\ncharge .*\napproval +event +waiting/,
  );
  expect(await taskmesh("send-event", book, "approval", "true")).toContain("sent");
  expect((await mesh.http.waitUntilFinished(book)).result).toEqual({
    payment: expect.stringMatching(/^charge-[\da-f-]{36}$/) as string,
    parcel: expect.stringMatching(/^ship-[\da-f-]{36}$/) as string,
  });
  const lamp = await submitOrder("lamp");
  await mesh.http.expectOk("POST", `/tasks/${lamp}/events/approval`, false);
  expect(await mesh.http.waitUntilFinished(lamp)).toMatchObject({
    status: "dead",
    rollback: { state: "finished" },
  });

  worker.kill("SIGTERM");
  expect((await exit).stdout.replaceAll(/-[\da-f-]{36}/g, "")).toBe(
    "reserve book\ncharge book\nship book\nreserve lamp\ncharge lamp\nrefund charge\nrelease reserve\n",
  );
});
