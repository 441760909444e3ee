// Each node advertises the port of a proxy in front of it, so a dead node's address still accepts connections.
import { afterAll, afterEach, expect, test } from "vitest";
import { inquire } from "../../../src/node/api/workers/presence-service.js";
import { SUPPORTED_VERSION } from "../../../src/queue/state/mesh-version.js";
import { PROCESS_EXITED } from "../../../src/queue/task/attempt-ending.js";
import { ClientPool } from "../../../src/rpc/transport/client-pool.js";
import { freePorts } from "../../support/free-ports.js";
import { MeshProcess } from "../../support/mesh-process.js";
import { TcpBalancer } from "../../support/tcp-balancer.js";
import { waitFor } from "../../support/wait-for.js";

let mesh: MeshProcess;
let sidecars: TcpBalancer[];
let ids: string[];
const nodeClients = new ClientPool();

const getTasks = () => Promise.all(ids.map((id) => mesh.http.task(id)));

async function runOneTask(): Promise<void> {
  const { id } = await waitFor("a task is accepted", () => mesh.http.submit({ type: "process" }));
  await mesh.http.waitUntilFinished(id);
}

/** A mesh can be healthy before its presence streams have reconnected. */
async function waitForWitnesses(): Promise<void> {
  for (const [at, { address }] of sidecars.entries()) {
    const others = mesh.nodeIds.toSpliced(at, 1);
    await waitFor(`${address} witnesses the other nodes`, async () => {
      const result = await inquire(nodeClients.clientsFor(address), others, 5_000);
      return (
        result.kind === "answered" && others.every((id) => result.testimonies.get(id)?.present)
      );
    });
  }
  // A close is evidence only after the second ping, which follows the first response.
  await runOneTask();
}

async function startMeshWithTasks(raft = {}): Promise<void> {
  const [listenPorts, advertisedPorts] = [await freePorts(3), await freePorts(3)];
  sidecars = await Promise.all(
    listenPorts.map((port, index) => TcpBalancer.start([port], {}, advertisedPorts[index])),
  );
  const nodes = { grpcPort: listenPorts[0], advertise: { port: advertisedPorts[0] } };
  mesh = await MeshProcess.start({ config: { nodes, raft } });
  await mesh.waitUntilHealthy();
  await waitFor("long leases are granted", () => mesh.http.supportsVersion(SUPPORTED_VERSION));
  const task = { type: "sleep", data: { ms: 3_600_000 } };
  ids = await Promise.all(Array.from({ length: 6 }, async () => (await mesh.http.submit(task)).id));
  await waitFor("all tasks run", async () =>
    (await getTasks()).every(({ status }) => status === "running"),
  );
}

afterAll(() => nodeClients.close());
afterEach(async () => {
  for (const id of ids) await mesh.http.call("DELETE", `/tasks/${id}`);
  await mesh.close();
  for (const sidecar of sidecars) sidecar.stop();
});

test("no task restarts when all sidecars are down for 2 s", async () => {
  await startMeshWithTasks();

  await Promise.all(sidecars.map((sidecar) => sidecar.restart(2_000)));

  await runOneTask();
  await mesh.waitUntilHealthy();
  for (const task of await getTasks())
    expect(task).toMatchObject({ status: "running", history: [] });
});

test("the tasks of a killed node do not wait for its lease", async () => {
  // A new leader restarts the grace period, and the evidence can expire first. So a follower is killed, and a stall
  // of the other one must not cost the leader its quorum. The presence simulation covers elections.
  await startMeshWithTasks({ electionTicks: 80 });
  await Promise.all(sidecars.map((sidecar) => sidecar.restart(0)));
  await waitForWitnesses();
  const leader = await mesh.leaderId();
  const { id, workerId } =
    (await getTasks()).find((task) => task.workerId !== leader) ??
    expect.unreachable("no follower runs a task");
  // A frozen supervisor cannot restart the node, which would hand its tasks back.
  process.kill(mesh.pid, "SIGSTOP");
  process.kill(mesh.nodePid(workerId ?? ""), "SIGKILL");

  const attempt = await waitFor(
    "the task is released",
    async () => (await mesh.http.task(id)).history[0],
    60_000,
  ).finally(() => process.kill(mesh.pid, "SIGCONT"));

  expect(attempt, JSON.stringify(attempt)).toMatchObject({
    outcome: "lost",
    error: PROCESS_EXITED,
  });
});
