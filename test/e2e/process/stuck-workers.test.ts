// Tests a blocked worker and a frozen one on default settings, checking their tasks and what operators see.
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { STUCK_AFTER_MS } from "../../../src/worker/protocol/watched-attempts.js";
import { ExternalWorkerProcess } from "../../support/external-worker.js";
import { Journal } from "../../support/journal.js";
import { MeshProcess } from "../../support/mesh-process.js";
import { waitFor } from "../../support/wait-for.js";

const FOREVER = { ms: 600_000 };

let mesh: MeshProcess;
const journal = new Journal();
const workers: ExternalWorkerProcess[] = [];

beforeAll(async () => {
  mesh = await MeshProcess.start({ nodes: 1 });
}, 120_000);
afterEach(() => Promise.all(workers.splice(0).map((worker) => worker.close())));
afterAll(async () => {
  await mesh.close();
  journal.remove();
});

async function attach(name: string, types: readonly string[]): Promise<ExternalWorkerProcess> {
  const nodes = (await mesh.http.workers()).slice(0, 1).map(({ address }) => address);
  const worker = await ExternalWorkerProcess.start({ name, nodes, types, journal });
  workers.push(worker);
  return worker;
}

const getText = async (path: string): Promise<string> =>
  JSON.stringify((await mesh.http.call("GET", path)).body);
const waitForExplanation = (id: string, code: string): Promise<unknown> =>
  waitFor(
    `the task's explanation includes ${code}`,
    async () => (await getText(`/tasks/${id}/why`)).includes(`"${code}"`),
    30_000,
  );

function waitForMetric(line: string): Promise<unknown> {
  return waitFor(line, async () => {
    const groups = await mesh.http.expectOk<{ targets: [string] }[]>("GET", "/metrics/targets");
    const texts = await Promise.all(
      groups.map(async ({ targets }) => (await fetch(`http://${targets[0]}/metrics`)).text()),
    );
    return texts.some((text) => text.split("\n").includes(line));
  });
}

test("a worker takes tasks again once its handler stops blocking", async () => {
  await attach("slow", ["block", "hold"]);
  await mesh.http.waitUntilFinished(
    (await mesh.http.submit({ type: "block", data: { ms: 2 * STUCK_AFTER_MS } })).id,
  );

  const { id } = await mesh.http.submit({ type: "hold", data: { ms: 1 } });

  expect((await mesh.http.waitUntilFinished(id)).status).toBe("completed");
}, 120_000);

test("a blocked worker returns unstarted tasks, takes no more and is reported", async () => {
  const stuck = await attach("stuck", ["block", "hold"]);
  const blocker = await mesh.http.submit({ type: "block", data: FOREVER });
  await waitFor("the handler blocks", () => journal.of(blocker.id, "started").length > 0);
  const task = { type: "hold", data: { ms: 1 }, maxAttempts: 1 };
  const withTimeout = await mesh.http.submit({ ...task, timeoutMs: 50 });
  const later = await Promise.all(Array.from({ length: 40 }, () => mesh.http.submit(task)));

  await waitForExplanation(blocker.id, "worker_stuck");
  await waitFor(
    "the unstarted task is pending again",
    async () => (await mesh.http.task(withTimeout.id)).status === "pending",
  );
  await waitForExplanation(withTimeout.id, "worker_stuck");
  await waitForMetric("taskmesh_workers_stuck 1");
  await waitFor("health names the stuck worker", async () =>
    (await getText("/health")).includes(`worker ${stuck.id}: the event loop`),
  );

  await attach("idle", ["hold"]);
  for (const { id } of later) {
    const { status, history } = await mesh.http.waitUntilFinished(id);
    expect(status).toBe("completed");
    expect(history.filter(({ workerId }) => workerId === stuck.id).length).toBeLessThan(2);
    expect(journal.of(id, "started")).toHaveLength(1);
  }
  await stuck.close();
  expect((await stuck.exited).stderr).toContain(`while running block (task ${blocker.id})`);
}, 120_000);

test("a frozen worker is reported as silent, not stuck, and keeps its task", async () => {
  const frozen = await attach("frozen", ["hold"]);
  const { id } = await mesh.http.submit({ type: "hold", data: FOREVER });
  await waitFor("the task runs", () => journal.of(id, "started").length > 0);
  const releaseInMs = async (): Promise<number | undefined> => {
    type WorkerList = { workers: { id: string; releaseInMs?: number }[] };
    const listed = await mesh.http.expectOk<WorkerList>("GET", "/workers");
    return listed.workers.find((one) => one.id === frozen.id)?.releaseInMs;
  };

  frozen.signal("SIGSTOP");
  await waitForExplanation(id, "worker_silent");
  await waitForMetric("taskmesh_workers_silent 1");
  await waitFor(
    "the worker has been frozen for over 3 s",
    async () => ((await releaseInMs()) ?? Infinity) < 34_000,
  );
  frozen.signal("SIGCONT");
  await waitFor("the worker responds again", async () => (await releaseInMs()) === undefined);

  expect(await mesh.http.task(id)).toMatchObject({ status: "running", history: [] });
  await frozen.close();
  expect((await frozen.exited).stderr).not.toContain("blocked");
}, 120_000);
