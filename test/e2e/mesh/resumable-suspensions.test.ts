// Tests where and when suspended tasks resume, with workers that use the protocol directly.
import { credentials } from "@grpc/grpc-js";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { wakeEventOf } from "../../../src/contract/input/request-limits.js";
import type { TaskToRun } from "../../../src/gen/mesh/v1/external_worker_service.js";
import {
  SubmitTaskRequest,
  type SubmitTaskResponse,
  TaskServiceClient,
} from "../../../src/gen/mesh/v1/task_service.js";
import { AFFINITY_WAIT_MS } from "../../../src/queue/leader/scheduler/affinity.js";
import { RawWorker } from "../../support/raw-worker.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { waitFor } from "../../support/wait-for.js";
import { StepKind } from "../../../src/gen/mesh/v1/steps.js";

interface Run extends TaskToRun {
  readonly worker: RawWorker;
}

let mesh: TestMesh;
let sessionCount = 0;
const workers: RawWorker[] = [];
const runs: Run[] = [];

beforeAll(async () => {
  mesh = await startMesh({ nodes: 1 });
});

afterEach(() => {
  for (const worker of workers.splice(0)) worker.close();
});

afterAll(() => mesh.close(), 60_000);

async function attachWorker(type: string, slots = 1): Promise<RawWorker> {
  const worker = new RawWorker(mesh.addressOf("n1"), (task, receiver) =>
    runs.push({ ...task, worker: receiver }),
  );
  workers.push(worker);
  sessionCount += 1;
  const session = String(sessionCount).repeat(16).slice(0, 16);
  worker.hello({ types: [type], slots, session, longLeaseMs: 60_000 });
  await waitFor("the worker is welcomed", () => worker.received.length > 0);
  worker.startKeepalives();
  await waitFor("the worker has a lease", () =>
    worker.received.some(({ $case }) => $case === "lease"),
  );
  return worker;
}

async function nextRun(id: string): Promise<Run> {
  const run = await waitFor("the task is assigned", () => runs.find(({ taskId }) => taskId === id));
  runs.splice(runs.indexOf(run), 1);
  return run;
}

async function startTask(type: string, fields: Record<string, unknown> = {}): Promise<Run> {
  return nextRun((await mesh.http.submit({ type, ...fields })).id);
}

async function suspend(run: Run, events = ["ok", wakeEventOf(run.fence)]): Promise<void> {
  run.worker.report(run, {
    $case: "suspended",
    value: { sleeps: [], events, retries: [], childIds: [], children: false },
  });
  await waitFor("the task is suspended", async () => (await statusOf(run)) === "scheduled");
}

async function statusOf({ taskId }: Run): Promise<string> {
  return (await mesh.http.task(taskId)).status;
}

function sendEvent(run: Run, name = wakeEventOf(run.fence)): Promise<unknown> {
  return mesh.http.expectOk("POST", `/tasks/${run.taskId}/events/${encodeURIComponent(name)}`);
}

async function complete(run: Run): Promise<void> {
  run.worker.report(run, { $case: "result", value: "null" });
  await mesh.http.waitUntilFinished(run.taskId);
}

test("a resumed task prefers the worker that suspended it", async () => {
  const preferredWorker = await attachWorker("prefers");
  let run = await startTask("prefers");
  await attachWorker("prefers", 50);
  for (const name of ["a", "b", "c"]) {
    await suspend(run, [name, wakeEventOf(run.fence)]);
    await sendEvent(run, name);
    run = await nextRun(run.taskId);
    expect(run.worker === preferredWorker).toBe(true);
  }
  await complete(run);
});

test.each([
  ["plain", {}],
  ["keyed", { concurrencyKey: "k" }],
])("a woken %s task waits for a slot on its worker while others run", async (type, fields) => {
  const preferredWorker = await attachWorker(type);
  const woken = await startTask(type, fields);
  await suspend(woken);
  const blocker = await startTask(type);
  await attachWorker(type);
  await sendEvent(woken);
  const other = await startTask(type);
  other.worker.report(other, { $case: "result", value: "null" });
  await complete(blocker);
  const resumed = await nextRun(woken.taskId);
  expect(resumed.worker === preferredWorker).toBe(true);
  await complete(resumed);
  expect(await mesh.http.expectOk("GET", `/tasks/${woken.taskId}/steps`)).toMatchObject({
    steps: [],
  });
});

test("after a step's backoff, a task waits for a slot on its worker", async () => {
  const preferredWorker = await attachWorker("backoff");
  const run = await startTask("backoff");
  const { id } = await mesh.http.submit({ type: "backoff" });
  const name = "taskmesh:backoff:1:charge";
  const sleep = {
    taskId: run.taskId,
    fence: run.fence,
    kind: StepKind.SLEEP,
    name,
    value: "",
    durationMs: 500,
  };
  await new Promise((resolve) =>
    mesh.at("n1").tasks.recordSteps({ steps: [sleep], queues: [] }, resolve),
  );
  const value = {
    sleeps: [name],
    events: [wakeEventOf(run.fence)],
    retries: [],
    childIds: [],
    children: false,
  };
  preferredWorker.report(run, { $case: "suspended", value });
  const blocker = await nextRun(id);
  await attachWorker("backoff");
  await waitFor("the backoff is over", async () => (await statusOf(run)) !== "scheduled");
  await complete(await startTask("backoff"));
  await complete(blocker);
  const resumed = await nextRun(run.taskId);
  expect(resumed.worker === preferredWorker).toBe(true);
  await complete(resumed);
});

test("a woken task goes elsewhere if its worker stays busy, unless it was cancelled", async () => {
  await attachWorker("busy");
  const cancelled = await startTask("busy");
  await suspend(cancelled);
  const woken = await startTask("busy");
  await suspend(woken);
  const blocker = await startTask("busy");
  const other = await attachWorker("busy", 2);
  const sentAtMs = performance.now();
  await Promise.all([sendEvent(cancelled), sendEvent(woken)]);
  await mesh.http.expectOk("DELETE", `/tasks/${cancelled.taskId}`);
  const resumed = await nextRun(woken.taskId);
  expect(resumed.worker === other).toBe(true);
  expect(performance.now() - sentAtMs).toBeGreaterThan(AFFINITY_WAIT_MS / 2);
  await Promise.all([complete(resumed), complete(blocker)]);
  expect(runs.map(({ taskId }) => taskId)).toEqual([]);
  expect(await mesh.contradictions()).toEqual([]);
});

test("a resumable task is replayed if its worker disconnects, even if the leader fails too", async () => {
  const first = await attachWorker("lost");
  const run = await startTask("lost");
  await suspend(run);
  const settled = await startTask("lost");
  await suspend(settled, ["ok"]);
  const second = await attachWorker("lost");
  first.close();
  const replay = await nextRun(run.taskId);
  expect(replay.attempt).toBe(1);

  await suspend(replay);
  mesh.kill("n1");
  second.close();
  await mesh.restart("n1");
  await mesh.leader();
  await attachWorker("lost");
  await complete(await nextRun(run.taskId));
  expect(await statusOf(settled)).toBe("scheduled");
  expect(await mesh.contradictions()).toEqual([]);
});

test("two parents wait for one child with a unique key, which runs once", async () => {
  await attachWorker("sharing", 3);
  const parents = [await startTask("sharing"), await startTask("sharing")];
  const submitChild = async ({ taskId }: Run): Promise<string | undefined> => {
    const id = `${taskId.slice(0, -6)}${taskId.slice(-3)}000`;
    const request = {
      ...SubmitTaskRequest.decode(new Uint8Array()),
      id,
      type: "sharing",
      data: "null",
      parent: taskId,
      uniqueKey: "one",
    };
    const client = new TaskServiceClient(mesh.addressOf("n1"), credentials.createInsecure());
    const response = await new Promise<SubmitTaskResponse>((resolve, reject) =>
      client.submitTask(request, (error, response) =>
        error === null ? resolve(response) : reject(error),
      ),
    ).finally(() => client.close());
    return response.task?.id;
  };
  const ids: (string | undefined)[] = [];
  for (const parent of parents) {
    ids.push(await submitChild(parent));
    parent.worker.report(parent, {
      $case: "suspended",
      value: { sleeps: [], events: [], retries: [], childIds: [], children: true },
    });
    await waitFor("the parent waits", async () => (await statusOf(parent)) === "scheduled");
  }
  await complete(await nextRun(ids[0] ?? ""));
  const second = await nextRun(parents[1]?.taskId ?? "");
  expect([ids[1], await submitChild(second)]).toEqual([ids[0], ids[0]]);
  expect(await mesh.contradictions()).toEqual([]);
});
