// Builds the example Go worker as its header comment describes, and runs it against a mesh.
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { type AddressInfo, connect, createServer, type Socket } from "node:net";
import { tmpdir } from "node:os";
import path from "node:path";
import { afterAll, beforeAll, beforeEach, expect, onTestFinished, test } from "vitest";
import { packageRoot } from "../../support/built-cli.js";
import { runProgram } from "../../support/run-program.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { waitFor } from "../../support/wait-for.js";

const example = path.join(packageRoot, "docs/examples/go-worker");
const buf = path.join(packageRoot, "node_modules/.bin/buf");
/** Go also has to compile the protobuf generator and gRPC. */
const BUILD_TIMEOUT_MS = 600_000;

// Do not download missing modules or toolchains. `.ci/release` does that.
const runInExample = (...command: string[]) =>
  runProgram("env", ["-C", example, "GOPROXY=off", "GOTOOLCHAIN=local", ...command]);

/** Outlasts every test, so a takeover can only come from crash detection. */
const HOUR_MS = 3_600_000;

const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-go-"));
const program = path.join(folder, "worker");
let hasGo = false;

beforeAll(async () => {
  hasGo = (await runInExample("go", "mod", "download")).ok;
  if (!hasGo) return;
  for (const command of [
    [buf, "generate"],
    ["go", "vet", "."],
    ["go", "build", "-o", program],
  ]) {
    expect(await runInExample(...command)).toMatchObject({ ok: true });
  }
}, BUILD_TIMEOUT_MS);
beforeEach(({ skip }) => {
  if (!hasGo) skip("Go with the modules of docs/examples/go-worker is missing");
});
afterAll(() => rmSync(folder, { recursive: true }));

async function startMeshWithLease(leaseMs: number | undefined, nodes = 1): Promise<TestMesh> {
  const mesh = await startMesh({ nodes, worker: { leaseMs } });
  onTestFinished(() => mesh.close());
  return mesh;
}

async function startWorker(address: string) {
  const env = { ...process.env, TASKMESH_NODES: address };
  const child = spawn(program, { env, stdio: ["ignore", "ignore", "pipe"] });
  onTestFinished(() => void child.kill("SIGKILL"));
  let log = "";
  child.stderr.on("data", (chunk: Buffer) => (log += chunk.toString()));
  const waitForLog = (text: string) => expect.poll(() => log).toContain(text);
  await waitForLog("takes tasks");
  return { child, waitForLog };
}

/** A TCP proxy for a node. `stop` closes its connections and its port. */
async function proxyTo(address: string) {
  const sockets: Socket[] = [];
  const server = createServer((client) => {
    const node = connect(Number(address.split(":")[1]), "127.0.0.1");
    for (const socket of [client, node]) sockets.push(socket.on("error", () => undefined));
    client.pipe(node).pipe(client);
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  const stop = (): void => {
    server.close();
    for (const socket of sockets) socket.destroy();
  };
  onTestFinished(stop);
  return { address: `127.0.0.1:${(server.address() as AddressInfo).port}`, stop };
}

/**
 * Waits until the node has the worker's presence stream, and until the worker has then completed another task.
 */
async function waitForPresence(mesh: TestMesh, taskId: string): Promise<void> {
  const workerId = await ownerOf(mesh, taskId);
  await waitFor(
    "the worker is present",
    () =>
      new Promise<boolean>((resolve) => {
        mesh.at("n1").presence.inquire({ workerIds: [workerId] }, (error, response) => {
          resolve(error === null && response.testimonies[0]?.present === true);
        });
      }),
  );
  await mesh.http.waitUntilFinished((await mesh.http.submit({ type: "upper", data: "" })).id);
}

function ownerOf(mesh: TestMesh, taskId: string): Promise<string> {
  return waitFor(
    "the task has an owner",
    async () => (await mesh.http.task(taskId)).workerId ?? undefined,
  );
}

test("a frozen worker keeps its task on the default lease", async () => {
  const mesh = await startMeshWithLease(undefined);
  const { child, waitForLog } = await startWorker(mesh.addressOf("n1"));
  const { id } = await mesh.http.submit({ type: "wait", data: 4_000 });
  await waitForLog("waiting");

  child.kill("SIGSTOP");
  await mesh.waitUntilLost(await ownerOf(mesh, id));
  child.kill("SIGCONT");

  expect(await mesh.http.waitUntilFinished(id)).toMatchObject({
    history: [{ outcome: "completed" }],
  });
});

test("a killed worker's task runs elsewhere without waiting for the lease", async () => {
  const mesh = await startMeshWithLease(HOUR_MS, 3);
  const { child } = await startWorker(mesh.addressOf("n1"));
  const { id } = await mesh.http.submit({ type: "wait", data: HOUR_MS });
  await waitForPresence(mesh, id);
  const successor = await startWorker(mesh.addressOf("n2"));

  child.kill("SIGKILL");

  await successor.waitForLog("waiting");
  await expect.poll(async () => (await mesh.http.task(id)).history[0]?.outcome).toBe("lost");
});

test("a worker that cannot reopen its connections aborts its task", async () => {
  const mesh = await startMeshWithLease(HOUR_MS);
  const proxy = await proxyTo(mesh.addressOf("n1"));
  const { waitForLog } = await startWorker(proxy.address);
  const { id } = await mesh.http.submit({ type: "wait", data: HOUR_MS });
  await waitForPresence(mesh, id);

  proxy.stop();

  await waitForLog("aborted: all connections to the mesh were closed");
});

test("a worker aborts its task when the lease expires while no node is running", async () => {
  const mesh = await startMesh({ nodes: 1, worker: { leaseMs: 2_000, fastTakeover: false } });
  onTestFinished(() => mesh.close());
  const { waitForLog } = await startWorker(mesh.addressOf("n1"));
  await mesh.http.submit({ type: "wait", data: HOUR_MS });
  await waitForLog("waiting");

  await mesh.stopNode("n1");

  await waitForLog("aborted: the lease had run out");
});

test("the Go worker runs tasks", async () => {
  const mesh = await startMeshWithLease(undefined);
  await startWorker(mesh.addressOf("n1"));

  const tasks = await Promise.all(
    Array.from({ length: 20 }, () => mesh.http.submit({ type: "upper", data: "hello" })),
  );

  for (const { id } of tasks) {
    expect(await mesh.http.waitUntilFinished(id)).toMatchObject({
      result: { upper: "HELLO" },
      attempts: 1,
    });
  }
});
