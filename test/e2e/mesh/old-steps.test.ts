// Operations on tasks whose steps release 0.6 or earlier has recorded, on a mesh with scoped tokens and encryption.
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { credentials, Metadata } from "@grpc/grpc-js";
import { afterAll, beforeAll, expect, test, vi } from "vitest";
import type { StepPageJson } from "../../../src/contract/resources/step.js";
import type { WhyJson } from "../../../src/contract/resources/why.js";
import type { TaskToRun } from "../../../src/gen/mesh/v1/external_worker_service.js";
import { StepKind, type StepWrite, type Suspension } from "../../../src/gen/mesh/v1/steps.js";
import {
  type RecordStepsResponse,
  TaskServiceClient,
  SubmitTaskRequest,
  type SubmitTaskResponse,
} from "../../../src/gen/mesh/v1/task_service.js";
import type { SyncWorkflowResponse } from "../../../src/gen/mesh/v1/workflow.js";
import { RedisKeys } from "../../../src/queue/redis/keys.js";
import { isTransient } from "../../../src/rpc/transport/call-outcome.js";
import { isServiceError, problemOf } from "../../../src/rpc/transport/status.js";
import { withTokenHeader } from "../../../src/security/access/token-header.js";
import { updateKeyFile, newKey } from "../../../src/security/encryption/key-file.js";
import { buildCli, cli } from "../../support/built-cli.js";
import { MeshHttp, type TaskView } from "../../support/mesh-http.js";
import { RawWorker } from "../../support/raw-worker.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { TestTokens } from "../../support/tokens.js";
import { waitFor } from "../../support/wait-for.js";

// The leader accepts the writes that an earlier one would have logged.
vi.mock("../../../src/queue/task/step-rules.js", async (original) => ({
  ...(await original()),
  checkStep: () => undefined,
}));

const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-steps-"));
const tokens = new TestTokens();
const workerToken = tokens.add("worker", "operate:orders");
const webhookToken = tokens.add("webhook", "submit:orders", "read:orders");
const assigned: TaskToRun[] = [];
let mesh: TestMesh;
let worker: RawWorker;
let client: TaskServiceClient;
let webhook: MeshHttp;

beforeAll(async () => {
  buildCli();
  const keysFile = path.join(folder, "keys.json");
  updateKeyFile(keysFile, () => [newKey(Date.now())]);
  mesh = await startMesh({
    nodes: 1,
    tokens,
    access: { hidePayloads: true },
    encryption: { keysFile },
  });
  webhook = new MeshHttp(
    mesh.http.url,
    withTokenHeader(fetch, () => Promise.resolve(webhookToken)),
  );
  client = new TaskServiceClient(mesh.addressOf("n1"), credentials.createInsecure());
  worker = new RawWorker(mesh.addressOf("n1"), (task) => assigned.push(task), workerToken);
  worker.hello({ types: ["order"], queues: ["orders"], slots: 1, longLeaseMs: 60_000 });
  await waitFor("the worker is welcomed", () => worker.received.length > 0);
  worker.startKeepalives();
  await waitFor("the worker has a lease", () =>
    worker.received.some(({ $case }) => $case === "lease"),
  );
});

afterAll(async () => {
  worker.close();
  client.close();
  await mesh.close();
  tokens.remove();
  rmSync(folder, { recursive: true, force: true });
});

type Send<T> = (metadata: Metadata, done: (error: Error | null, response: T) => void) => void;

/** Resends after transient errors, as a worker must. */
async function call<T>(token: string, send: Send<T>): Promise<T> {
  const metadata = new Metadata();
  metadata.set("authorization", `Bearer ${token}`);
  const [error, response] = await waitFor("the call succeeds or fails permanently", async () => {
    const result = await new Promise<[Error | null, T]>((resolve) =>
      send(metadata, (...args) => resolve(args)),
    );
    const problem = isServiceError(result[0]) ? problemOf(result[0]) : undefined;
    return !(problem !== undefined && isTransient(problem)) && result;
  });
  if (error !== null) throw error;
  return response;
}

async function recordSteps(
  { taskId, fence }: TaskToRun,
  writes: Partial<StepWrite>[],
): Promise<string[]> {
  const steps = writes.map((write) => ({
    taskId,
    fence,
    kind: StepKind.RUN,
    name: "charge",
    value: "",
    ...write,
  }));
  const { rejected } = await call<RecordStepsResponse>(workerToken, (metadata, done) =>
    client.recordSteps({ steps, queues: [] }, metadata, done),
  );
  return rejected.map(({ position, problem }) => `${position} ${problem?.code} ${problem?.field}`);
}

function sync({ taskId: id, fence }: TaskToRun): Promise<SyncWorkflowResponse> {
  return call(workerToken, (metadata, done) =>
    client.syncWorkflow({ id, fence, cursor: "", isRefresh: false }, metadata, done),
  );
}

async function stepsOf({ taskId }: TaskToRun): Promise<StepPageJson["steps"]> {
  return (await mesh.http.expectOk<StepPageJson>("GET", `/tasks/${taskId}/steps`)).steps;
}

async function output(...args: string[]): Promise<string> {
  const { code, stdout, stderr } = await cli([
    ...args,
    "--url",
    mesh.http.url,
    "--token",
    tokens.admin,
  ]);
  expect(code, stderr).toBe(0);
  return stdout;
}

function nextRun(): Promise<TaskToRun> {
  return waitFor("a task is assigned", () => assigned.shift());
}

async function startTask(): Promise<TaskToRun> {
  await mesh.http.submit({ type: "order", queue: "orders", maxAttempts: 1 });
  return nextRun();
}

function suspend(run: TaskToRun, waits: Partial<Suspension>): void {
  worker.report(run, {
    $case: "suspended",
    value: { sleeps: [], events: [], retries: [], childIds: [], children: false, ...waits },
  });
}

function complete(run: TaskToRun): Promise<TaskView> {
  worker.report(run, { $case: "result", value: "null" });
  return mesh.http.waitUntilFinished(run.taskId);
}

test("a waiting task frees its slot, and resumes with its steps after Redis is wiped", async () => {
  const first = await startTask();
  const url = `/tasks/${first.taskId}`;
  expect(first.resumed).toBeUndefined();
  expect(
    await recordSteps(first, [{ value: '"secret card"' }, { kind: StepKind.EVENT, name: "ok" }]),
  ).toEqual([]);
  suspend(first, { events: ["ok"] });
  await complete(await startTask());
  expect(await mesh.http.task(first.taskId)).toMatchObject({
    status: "scheduled",
    attempts: 0,
    suspension: { events: ["ok"], wakeAt: null },
  });
  await mesh.wipeRedis();
  await waitFor(
    "the event is accepted",
    async () => (await webhook.call("POST", `${url}/events/ok`, ["secret yes"])).status === 200,
  );

  const second = await nextRun();
  expect(second).toMatchObject({ attempt: 1, resumed: true });
  expect(await sync(second)).toMatchObject({
    calls: [{ value: '"secret card"' }, { name: "ok" }],
    events: [{ value: '["secret yes"]' }],
  });
  expect(await recordSteps(first, [{ name: "late" }])).toEqual(["0 already_ended fence"]);
  expect(await complete(second)).toMatchObject({
    history: [{ outcome: "suspended" }, { outcome: "completed" }],
  });
  expect(await webhook.expectOk("POST", `${url}/events/ok`, ["secret yes"])).toEqual({
    created: false,
  });
  expect((await webhook.call("POST", `${url}/events/other`)).status).toBe(409);

  expect(await webhook.expectOk("GET", `${url}/steps`)).toMatchObject({
    steps: [{ value: "(hidden)" }, { value: "(hidden)" }],
    payloadHidden: true,
  });
  const key = `${new RedisKeys(mesh.config.mesh).prefix}steps:${first.taskId}`;
  const stored = (await mesh.redis.withClient((redis) => redis.hvals(key))).join();
  expect(stored).toContain("charge");
  expect(stored).not.toContain("secret");
  expect(await mesh.contradictions()).toEqual([]);
});

test("sleeps, timeouts and snoozes resume a task", async () => {
  let run = await startTask();
  await recordSteps(run, [
    {},
    { kind: StepKind.SLEEP, name: "nap", durationMs: 100 },
    { kind: StepKind.EVENT, name: "ok", durationMs: 200 },
  ]);
  for (const waits of [{ sleeps: ["nap"] }, { events: ["ok"] }, { snoozeMs: 20 }]) {
    suspend(run, waits);
    run = await nextRun();
  }
  expect((await stepsOf(run)).map(({ status }) => status)).toEqual([
    "completed",
    "completed",
    "timed_out",
  ]);
  expect(await complete(run)).toMatchObject({ status: "completed", attempts: 1 });
  expect((await mesh.http.workers()).find(({ id }) => id.startsWith("raw"))).toMatchObject({
    failed: 0,
  });
});

test("steps and events are listed in pages, without the internal ones", async () => {
  const run = await startTask();
  const url = `/tasks/${run.taskId}`;
  const large = JSON.stringify("x".repeat(1_048_576));
  const longName = "ü/".repeat(128);
  await recordSteps(run, [
    { name: "large", value: large },
    { name: "small" },
    { name: "taskmesh:order:1" },
  ]);
  await webhook.expectOk("POST", `${url}/events/${encodeURIComponent(longName)}`);
  expect((await webhook.call("POST", `${url}/events/${"x".repeat(257)}`)).body).toMatchObject({
    code: "invalid_field",
  });
  suspend(run, {});
  expect(await mesh.http.waitUntilFinished(run.taskId)).toMatchObject({
    status: "dead",
    error: { name: "SuspensionRejected" },
  });

  const page = await mesh.http.expectOk<StepPageJson>("GET", `${url}/steps`);
  expect(page.steps.map(({ name }) => name)).toEqual(["large"]);
  expect(await mesh.http.expectOk("GET", `${url}/steps?cursor=${page.nextCursor}`)).toMatchObject({
    steps: [
      { name: "small", kind: "run" },
      { name: longName, kind: "event", value: null },
    ],
    nextCursor: null,
  });
  expect((await mesh.http.call("GET", `${url}/steps?cursor=x`)).body).toMatchObject({
    code: "invalid_cursor",
  });
});

test("a retry from a step lists what it discards, and moved events can still be decrypted", async () => {
  const run = await startTask();
  const id = run.taskId;
  const backoff = "taskmesh:backoff:1:pay#2/card";
  expect(run.backoff?.delayMs).toBeGreaterThan(0);
  await recordSteps(run, [
    ...["taskmesh:workflow", "pay", "pay#2/quote", "taskmesh:failed:1:pay#2/card"].map((name) => ({
      name,
    })),
    { kind: StepKind.EVENT, name: "m", durationMs: 0 },
    { kind: StepKind.SLEEP, name: backoff, durationMs: 3_600_000 },
  ]);
  suspend(run, { sleeps: [backoff] });
  await webhook.expectOk("POST", `/tasks/${id}/events/m?eventId=a`, [1]);
  expect(await output("send-event", id, "m", "[2]", "--event-id", "b")).toContain("sent");
  await waitFor("it is suspended", async () => (await mesh.http.task(id)).status === "scheduled");
  expect(await output("why", id)).toContain('waiting to retry the step "pay#2/card"');
  await mesh.http.expectOk("DELETE", `/tasks/${id}`);

  expect((await webhook.call("GET", `/tasks/${id}/steps?fromStep=typo`)).body).toMatchObject({
    code: "invalid_field",
  });
  expect(await output("retry", id, "--from-step", "pay#2/card", "--dry-run")).toContain(
    "would discard these committed steps:\n  pay#2/card\n  m\n",
  );
  expect(await output("retry", id, "--from-step", "pay#2")).toContain(
    "discarded these committed steps:\n  pay#2/quote\n  pay#2/card\n  m\n",
  );

  const retried = await nextRun();
  expect(await sync(retried)).toMatchObject({
    calls: [{ name: "pay" }],
    events: [
      { slot: "m", value: "[1]" },
      { slot: "m#2", value: "[2]" },
    ],
  });
  await complete(retried);
});

function declareUndo(run: TaskToRun): Promise<string[]> {
  const name = `taskmesh:undoable:${run.fence}:1:charge`;
  return recordSteps(run, [{ name, value: '"charge"' }, {}, { name: "taskmesh:workflow" }]);
}

/** Dies of a step's final error. */
async function failStep(run: TaskToRun, step: string, ...moreMarkers: string[]): Promise<void> {
  const markers = ["failed", "final", "ended", ...moreMarkers];
  await recordSteps(
    run,
    markers.map((kind) => ({ name: `taskmesh:${kind}:1:${step}` })),
  );
  const error = { name: "Error", message: "declined", stack: `at ${step}` };
  worker.report(run, { $case: "failure", value: { error, retryable: false, timedOut: false } });
}

async function submitChild(parent: TaskToRun, fields: Partial<SubmitTaskRequest>): Promise<string> {
  const request = {
    ...SubmitTaskRequest.decode(new Uint8Array()),
    type: "order",
    data: "null",
    parent: parent.taskId,
    parentFence: parent.fence,
    ...fields,
  };
  const { task } = await call<SubmitTaskResponse>(tokens.admin, (metadata, done) =>
    client.submitTask(request, metadata, done),
  );
  return task?.id ?? "";
}

test("a cancelled task finishes only after its rollback, which further cancellations do not disturb", async () => {
  const first = await startTask();
  const id = first.taskId;
  await declareUndo(first);
  const finished = mesh.http.expectOk("GET", `/tasks/${id}?wait=60s`);

  expect(
    await output("tasks", "cancel", "--queue", "orders", "--status", "running", "--yes"),
  ).toContain("1 cancelled (1 still rolling back)");
  const run = await nextRun();
  const refund = await submitChild(run, { queue: "mail" });
  expect(await output("cancel", id, "--descendants")).toContain(
    "is rolling back, and becomes cancelled",
  );

  const late = await submitChild(first, { queue: "mail" });
  expect((await sync(run)).rollback?.undos).toMatchObject([{ name: "charge" }]);
  suspend(run, { rolledBack: true, snoozeMs: 0 });
  expect(await finished).toMatchObject({ status: "cancelled", rollback: { state: "finished" } });
  expect((await mesh.http.task(refund)).status).toBe("pending");
  expect((await mesh.http.task(late)).status).toBe("cancelled");
});

test("a failed undo stops its task, and a retry ends with the original error", async () => {
  const first = await startTask();
  const id = first.taskId;
  await declareUndo(first);
  await failStep(first, "ship");
  await failStep(await nextRun(), "undo:charge");
  expect(await mesh.http.waitUntilFinished(id)).toMatchObject({ stopped: true });
  expect(await mesh.http.expectOk("GET", `/tasks/${id}/steps`)).toMatchObject({
    stoppedAt: "undo:charge",
  });

  await mesh.http.expectOk("POST", `/tasks/${id}/retry`);
  const run = await nextRun();
  await recordSteps(run, [{ name: "undo:charge" }]);
  suspend(run, { rolledBack: true, snoozeMs: 0 });

  expect(await mesh.http.waitUntilFinished(id)).toMatchObject({
    status: "dead",
    rollback: { state: "finished" },
  });
  expect(await output("task", id)).toContain("at ship");
});

test("a retry from a step warns if it abandons a failed rollback", async () => {
  const run = await startTask();
  const retryFrom = (...args: string[]) => output("retry", run.taskId, "--from-step", ...args);
  const warning = /abandons the stopped rollback/;
  await declareUndo(run);
  await failStep(run, "ship");
  await failStep(await nextRun(), "undo:charge");
  await mesh.http.waitUntilFinished(run.taskId);

  expect(await retryFrom("ship", "--dry-run")).toMatch(warning);
  expect(await retryFrom("charge")).toMatch(warning);
  expect((await complete(await nextRun())).status).toBe("completed");
});

test("a scoped token retries failed steps and only the dead children in its queues", async () => {
  const run = await startTask();
  const own = await submitChild(run, { queue: "orders", deadlineMs: 1 });
  const hidden = await submitChild(run, { queue: "mail", deadlineMs: 1 });
  await failStep(run, "send", "handled");
  for (const id of [own, hidden, run.taskId]) await mesh.http.waitUntilFinished(id);
  expect(
    (await mesh.http.call("POST", `/tasks/${run.taskId}/retry?failed=true&fromStep=send`)).status,
  ).toBe(422);

  await cli(["retry", run.taskId, "--failed", "--url", mesh.http.url, "--token", workerToken]);

  for (const id of [run.taskId, own]) expect((await complete(await nextRun())).id).toBe(id);
  expect((await mesh.http.task(hidden)).status).toBe("dead");
});

const statusesOf = (...ids: string[]): Promise<string[]> =>
  Promise.all(ids.map(async (id) => (await mesh.http.task(id)).status));

test("a child that requires its parent's attempt is not created after it", async () => {
  const run = await startTask();
  const fields = { queue: "mail", requiresParentAttempt: true };
  const id = await submitChild(run, fields);
  await declareUndo(run);
  await mesh.http.expectOk("DELETE", `/tasks/${run.taskId}`);
  const rollback = await nextRun();

  await expect(submitChild(run, fields)).rejects.toThrow("has no running attempt");
  expect(await submitChild(run, { ...fields, id })).toBe(id);
  await submitChild(rollback, fields);
  suspend(rollback, { rolledBack: true, snoozeMs: 0 });
  expect(await mesh.http.waitUntilFinished(run.taskId)).toMatchObject({ children: { total: 2 } });
});

function restartChild({ fence: parentFence }: TaskToRun, id: string): Promise<unknown> {
  return call(tokens.admin, (metadata, done) =>
    client.retryTask({ id, dependents: true, parentFence }, metadata, done),
  );
}

async function expectLeftTo(parent: TaskToRun, child: string, query = ""): Promise<void> {
  const { body } = await mesh.http.call("POST", `/tasks/${child}/retry?${query}`);
  expect(body).toMatchObject({ code: "not_retryable" });
  expect(JSON.stringify(body)).toContain(`the parent, ${parent.taskId}`);
}

test("after its parent's rollback, a retry of an invoked child can only finish its own", async () => {
  const run = await startTask();
  const child = await submitChild(run, { queue: "orders", maxAttempts: 1 });
  const plain = await submitChild(run, { queue: "mail", deadlineMs: 1 });
  const retryAll = (...ids: string[]) => mesh.http.expectOk("POST", "/dead-letters/retry", { ids });
  const advisedCommands = async () => {
    const { reasons } = await mesh.http.expectOk<WhyJson>("GET", `/tasks/${child}/why`);
    return reasons.flatMap(({ command }) => command ?? []);
  };
  const failUndo = async () => {
    await failStep(await nextRun(), "undo:charge");
    await mesh.http.waitUntilFinished(child);
  };
  await declareUndo(run);
  await recordSteps(run, [{ name: `taskmesh:invoked:${child}` }]);
  suspend(run, { snoozeMs: 3_600_000 });
  const childRun = await nextRun();
  await declareUndo(childRun);
  await failStep(childRun, "ship");
  await failUndo();
  await mesh.http.expectOk("DELETE", `/tasks/${run.taskId}`);
  suspend(await nextRun(), { rolledBack: true, snoozeMs: 0 });
  for (const id of [run.taskId, plain]) await mesh.http.waitUntilFinished(id);

  expect(await advisedCommands()).not.toContain(`taskmesh retry ${run.taskId}`);
  await expectLeftTo(run, child, "fromStep=charge");
  await mesh.http.expectOk("POST", `/tasks/${child}/retry`);
  await failUndo();
  expect(await retryAll(child)).toMatchObject({ ids: [child] });
  suspend(await nextRun(), { rolledBack: true, snoozeMs: 0 });
  await mesh.http.waitUntilFinished(child);

  expect(await advisedCommands()).toEqual([`taskmesh retry ${run.taskId}`]);
  for (const query of ["", "failed=true"]) await expectLeftTo(run, child, query);
  expect(await retryAll(child, plain)).toMatchObject({ ids: [plain] });

  await mesh.http.expectOk("POST", `/tasks/${run.taskId}/retry`);
  await complete(await nextRun());
  await expectLeftTo(run, child);
  expect(await advisedCommands()).toEqual([]);
});

test.each([
  [true, "cancelled"],
  [true, "child:order"],
  [false, "cancelled"],
])(
  "a stopped child is restored only by its parent (descendants: %s, marker: %s)",
  async (descendants, marker) => {
    const run = await startTask();
    await declareUndo(run);
    const plain = await submitChild(run, { queue: "mail" });
    const child = await submitChild(run, { queue: "mail" });
    await recordSteps(run, [{ name: `taskmesh:invoked:${child}` }]);
    const grandchild = await submitChild({ ...run, taskId: child }, { queue: "mail" });
    await mesh.http.expectOk("DELETE", `/tasks/${run.taskId}?descendants=${descendants}`);
    const rollback = await nextRun();
    await mesh.http.call("DELETE", `/tasks/${child}`);
    await mesh.http.expectOk("DELETE", `/tasks/${child}?descendants=true`);
    await recordSteps(rollback, [{ name: `taskmesh:undone:${rollback.fence}:${marker}:${child}` }]);
    suspend(rollback, { rolledBack: true, snoozeMs: 0 });
    await mesh.http.waitUntilFinished(run.taskId);

    await mesh.http.expectOk("POST", `/tasks/${run.taskId}/retry?dependents=true`);
    const retried = await nextRun();
    expect(await statusesOf(plain, child, grandchild)).toEqual([
      "pending",
      "cancelled",
      "cancelled",
    ]);

    await expectLeftTo(run, child, "dependents=true");
    await expect(restartChild(run, child)).rejects.toThrow("has no running attempt");
    expect(await statusesOf(child, grandchild)).toEqual(["cancelled", "cancelled"]);

    await restartChild(retried, child);
    expect(await statusesOf(child, grandchild)).toEqual(["pending", "pending"]);
    await complete(retried);
  },
);
