// Tests external worker processes with a mesh of node processes, killing or freezing either kind. Every task
// must finish once, and no fence may start twice.
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { ExternalWorkerProcess } from "../../support/external-worker.js";
import { Journal } from "../../support/journal.js";
import { MeshProcess } from "../../support/mesh-process.js";
import { waitFor } from "../../support/wait-for.js";

/** Long enough for a busy machine. Half of the lease remains when a worker detects that its node is frozen. */
const LEASE_MS = 3_000;

let mesh: MeshProcess;
let journal: Journal;
const workers: ExternalWorkerProcess[] = [];

beforeAll(async () => {
  journal = new Journal();
  mesh = await MeshProcess.start({ config: { worker: { leaseMs: LEASE_MS } } });
}, 120_000);
afterEach(() => Promise.all(workers.splice(0).map((worker) => worker.close())));
afterAll(async () => {
  await mesh.close();
  journal.remove();
});

async function attach(name: string, nodes: readonly string[]): Promise<ExternalWorkerProcess> {
  const worker = await ExternalWorkerProcess.start({
    name,
    nodes,
    types: ["hold", "block"],
    journal,
  });
  workers.push(worker);
  return worker;
}

const addressOf = async (id: string): Promise<string> =>
  (await mesh.http.workers()).find((one) => one.id === id)?.address ?? "";

/** Submits tasks and waits until all have started. */
async function startTasks(count: number, ms: number): Promise<string[]> {
  const tasks = await Promise.all(
    Array.from({ length: count }, () => mesh.http.submit({ type: "hold", data: { ms } })),
  );
  const ids = tasks.map(({ id }) => id);
  await waitFor("all tasks have started", () =>
    ids.every((id) => journal.of(id, "started").length > 0),
  );
  return ids;
}

/** Checks that every task completed and that no fence was started twice. */
async function expectCompletedOnce(ids: readonly string[]): Promise<void> {
  for (const id of ids) {
    const task = await mesh.http.waitUntilFinished(id);
    expect(task.status).toBe("completed");
    const fences = journal.of(id, "started").map(({ fence }) => fence);
    expect(new Set(fences).size).toBe(fences.length);
    expect(journal.of(id, "ended").map(({ fence }) => fence)).toContain(task.fence);
  }
}

describe("an external worker", { timeout: 120_000 }, () => {
  test("that is killed has its tasks run by another", async () => {
    const address = await addressOf("n1");
    const victim = await attach("doomed", [address]);
    const ids = await startTasks(4, 2_000);

    victim.signal("SIGKILL");
    await attach("heir", [address]);

    await expectCompletedOnce(ids);
    for (const id of ids) expect((await mesh.http.task(id)).workerId).toMatch(/^heir~/);
  });

  test("that is frozen loses its tasks, and aborts them when it resumes", async () => {
    const address = await addressOf("n2");
    const frozen = await attach("frozen", [address]);
    const ids = await startTasks(2, 3 * LEASE_MS);
    await attach("heir", [address]);

    frozen.signal("SIGSTOP");
    await waitFor("another worker has started the tasks", () =>
      ids.every((id) => journal.of(id, "started").length > 1),
    );
    frozen.signal("SIGCONT");

    for (const id of ids) {
      await waitFor("the handler is aborted", () => journal.of(id, "aborted").length > 0);
    }
    await expectCompletedOnce(ids);
  });

  test("continues its tasks when its node is killed, even if that node is the leader", async () => {
    const leader = await mesh.leaderId();
    const worker = await attach("mover", [await addressOf(leader)]);
    const ids = await startTasks(4, 4_000);

    process.kill(mesh.nodePid(leader), "SIGKILL");

    await expectCompletedOnce(ids);
    await waitFor("the worker is active again", async () => {
      const found = (await mesh.http.workers()).find(({ id }) => id === worker.id);
      return found?.state === "active";
    });
  });

  test("moves off a frozen node and continues its tasks", async () => {
    const leader = await mesh.leaderId();
    const node = mesh.nodeIds.find((id) => id !== leader) ?? "";
    const worker = await attach("leaver", [await addressOf(node)]);
    const ids = await startTasks(2, 2 * LEASE_MS);

    process.kill(mesh.nodePid(node), "SIGSTOP");
    await waitFor("the worker is attached to another node", async () => {
      const found = (await mesh.http.workers()).find(({ id }) => id === worker.id);
      return found?.state === "active" && found.attachedBy !== node;
    });
    process.kill(mesh.nodePid(node), "SIGCONT");

    await expectCompletedOnce(ids);
    for (const id of ids) expect(journal.of(id, "started")).toHaveLength(1);
  });

  test("keeps its task while a handler blocks for longer than the lease", async () => {
    await attach("busy", [await addressOf("n1")]);

    const { id } = await mesh.http.submit({ type: "block", data: { ms: 3 * LEASE_MS } });

    expect(await mesh.http.waitUntilFinished(id)).toMatchObject({
      status: "completed",
      attempts: 1,
    });
    expect(journal.of(id, "went on")).toHaveLength(1);
  });
});
