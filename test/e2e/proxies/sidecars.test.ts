// Each node advertises the port of a proxy in front of it, so a dead node's address still accepts connections.
import { afterAll, beforeAll, expect, test } from "vitest";
import { SUPPORTED_VERSION } from "../../../src/queue/state/mesh-version.js";
import { PROCESS_EXITED } from "../../../src/queue/task/attempt-ending.js";
import { freePorts } from "../../support/free-ports.js";
import { MeshProcess } from "../../support/mesh-process.js";
import { TcpBalancer } from "../../support/tcp-balancer.js";
import { waitFor } from "../../support/wait-for.js";

let mesh: MeshProcess;
let sidecars: TcpBalancer[];
let ids: string[];

const getTasks = () => Promise.all(ids.map((id) => mesh.http.task(id)));

beforeAll(async () => {
  const [listenPorts, advertisedPorts] = [await freePorts(3), await freePorts(3)];
  sidecars = await Promise.all(
    listenPorts.map((port, index) => TcpBalancer.start([port], {}, advertisedPorts[index])),
  );
  const nodes = { grpcPort: listenPorts[0], advertise: { port: advertisedPorts[0] } };
  mesh = await MeshProcess.start({ config: { nodes } });
  await mesh.waitUntilHealthy();
  await waitFor("long leases are granted", () => mesh.http.supportsVersion(SUPPORTED_VERSION));
  const task = { type: "sleep", data: { ms: 3_600_000 } };
  ids = await Promise.all(Array.from({ length: 6 }, async () => (await mesh.http.submit(task)).id));
  await waitFor("all tasks run", async () =>
    (await getTasks()).every(({ status }) => status === "running"),
  );
}, 180_000);
afterAll(async () => {
  for (const id of ids) await mesh.http.call("DELETE", `/tasks/${id}`);
  await mesh.close();
  for (const sidecar of sidecars) sidecar.stop();
});

test("no task restarts when all sidecars are down for 2 s", async () => {
  await Promise.all(sidecars.map((sidecar) => sidecar.restart(2_000)));

  const { id } = await waitFor("a task is accepted", () => mesh.http.submit({ type: "process" }));
  await mesh.http.waitUntilFinished(id);
  await mesh.waitUntilHealthy();
  for (const task of await getTasks())
    expect(task).toMatchObject({ status: "running", history: [] });
});

test("the tasks of a killed node do not wait for its lease", async ({ onTestFinished }) => {
  const [{ id, workerId } = { id: "", workerId: "" }] = await getTasks();
  // A frozen supervisor cannot restart the node, which would hand its tasks back.
  process.kill(mesh.pid, "SIGSTOP");
  onTestFinished(() => void process.kill(mesh.pid, "SIGCONT"));
  process.kill(mesh.nodePid(workerId ?? ""), "SIGKILL");

  const attempt = await waitFor(
    "the task is released",
    async () => (await mesh.http.task(id)).history[0],
    60_000,
  );

  expect(attempt).toMatchObject({ outcome: "lost", error: PROCESS_EXITED });
});
