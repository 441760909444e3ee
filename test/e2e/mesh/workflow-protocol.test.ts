// The workflow protocol without an SDK, through a follower of a mesh with scoped tokens, encryption and tracing.
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { afterAll, beforeAll, expect, test, vi } from "vitest";
import type { RequestOf, ResponseOf, UnaryName } from "../../../src/contract/operations.js";
import type { StepPageJson } from "../../../src/contract/resources/step.js";
import { factOf, STOPPED_ERROR } from "../../../src/contract/workflow/journal.js";
import type { TaskToRun } from "../../../src/gen/mesh/v1/external_worker_service.js";
import { StepKind, Suspension } from "../../../src/gen/mesh/v1/steps.js";
import { SubmitTaskRequest } from "../../../src/gen/mesh/v1/task_service.js";
import {
  CallKind,
  CallStatus,
  type Fact,
  FactType,
  Reversal,
  type SyncWorkflowResponse,
} from "../../../src/gen/mesh/v1/workflow.js";
import { RedisKeys } from "../../../src/queue/redis/keys.js";
import { ClientPool, type PeerClients } from "../../../src/rpc/transport/client-pool.js";
import { createTaskIdGenerator } from "../../../src/rpc/transport/task-ids.js";
import { withToken } from "../../../src/security/access/token-credentials.js";
import { newKey, updateKeyFile } from "../../../src/security/encryption/key-file.js";
import { callMesh } from "../../support/mesh-calls.js";
import type { TaskView } from "../../support/mesh-http.js";
import { OtlpReceiver } from "../../support/otlp-receiver.js";
import { RawWorker } from "../../support/raw-worker.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { TestTokens } from "../../support/tokens.js";
import { waitFor } from "../../support/wait-for.js";

const { STARTED, COMPLETED, FAILED, SEEN, FATAL, STOPPED } = FactType;
const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-workflows-"));
const tokens = new TestTokens();
const workerToken = tokens.add("worker", "operate:orders", "operate:idle");
const otherToken = tokens.add("other", "operate:mail");
const pools = [workerToken, otherToken].map(
  (token) => new ClientPool({ credentials: withToken(undefined, { token: () => token }) }),
);
const newId = createTaskIdGenerator();
const assigned = new Map<string, TaskToRun>();
let receiver: OtlpReceiver;
let mesh: TestMesh;
let worker: RawWorker;
let asWorker: PeerClients;
let asOther: PeerClients;

beforeAll(async () => {
  const keysFile = path.join(folder, "keys.json");
  updateKeyFile(keysFile, () => [newKey(Date.now())]);
  receiver = await OtlpReceiver.start();
  vi.stubEnv("OTEL_TRACES_SAMPLER", "parentbased_always_off");
  for (const [name, value] of Object.entries(receiver.environment)) vi.stubEnv(name, value);
  mesh = await startMesh({ tokens, encryption: { keysFile } });
  const address = mesh.addressOf(
    [...mesh.nodes.keys()].find((id) => id !== mesh.currentLeader()) ?? "",
  );
  [asWorker, asOther] = pools.map((pool) => pool.clientsFor(address)) as [PeerClients, PeerClients];
  worker = new RawWorker(address, (task) => assigned.set(task.taskId, task), workerToken);
  worker.hello({ types: ["order"], queues: ["orders"], slots: 100, longLeaseMs: 60_000 });
  await waitFor("the worker is welcomed", () => worker.received.length > 0);
  worker.startKeepalives();
  await waitFor("the worker has a lease", () =>
    worker.received.some(({ $case }) => $case === "lease"),
  );
});

afterAll(async () => {
  vi.unstubAllEnvs();
  worker.close();
  for (const pool of pools) pool.close();
  await mesh.close();
  await receiver.close();
  tokens.remove();
  rmSync(folder, { recursive: true, force: true });
});

function call<Name extends UnaryName>(
  name: Name,
  request: RequestOf<Name>,
  node = asWorker,
): Promise<ResponseOf<Name>> {
  return callMesh(mesh, name, request, node);
}

type Written = Partial<Fact> & Pick<Fact, "type"> & { readonly value?: string };

const step = (type: FactType, name: string, more: Partial<Written> = {}): Written => ({
  type,
  kind: CallKind.STEP,
  name,
  ...more,
});
const invoke = (type: FactType, childId: string, more: Partial<Written> = {}): Written =>
  step(type, `child:order:${childId}`, {
    kind: CallKind.INVOKE,
    childId,
    reversal: Reversal.UNDO,
    ...more,
  });
const CHARGED = step(COMPLETED, "charge", {
  reversal: Reversal.UNDO,
  key: "k1",
  value: '"secret card"',
});

/** One attempt of a task. */
class Run {
  #sequence = 0;
  readonly id: string;

  constructor(readonly task: TaskToRun) {
    this.id = task.taskId;
  }

  static async of(id: string): Promise<Run> {
    const task = await waitFor(`${id} is assigned`, () => assigned.get(id));
    assigned.delete(id);
    return new Run(task);
  }

  static async start(headers: Record<string, string> = {}): Promise<Run> {
    const { body } = await mesh.http.call(
      "POST",
      "/tasks",
      { type: "order", queue: "orders" },
      headers,
    );
    return Run.of((body as TaskView).id);
  }

  /** Returns the code and field of each rejection. */
  async send(facts: readonly Written[], node = asWorker): Promise<string[]> {
    const steps = facts.map(({ value = "", ...fact }) => ({
      ...{ taskId: this.id, fence: this.task.fence, kind: StepKind.FACT, name: "", value },
      fact: factOf({ sequence: (this.#sequence += 1), ...fact }),
    }));
    const { rejected } = await call("recordSteps", { steps, queues: [] }, node);
    return rejected.map(({ problem }) => `${problem?.code} ${problem?.field}`);
  }

  async record(...facts: Written[]): Promise<void> {
    expect(await this.send(facts)).toEqual([]);
  }

  sync(cursor = "", isRefresh = false): Promise<SyncWorkflowResponse> {
    return call("syncWorkflow", { id: this.id, fence: this.task.fence, cursor, isRefresh });
  }

  async submit(fields: Partial<SubmitTaskRequest> = {}): Promise<string> {
    const { task } = await call("submitTask", {
      ...SubmitTaskRequest.decode(new Uint8Array()),
      ...{
        type: "order",
        queue: "orders",
        parent: this.id,
        parentFence: this.task.fence,
        acceptsUnknownType: true,
      },
      ...fields,
    });
    return task?.id ?? "";
  }

  /** Starts an invocation, and returns the ID of its child. */
  async invoke(fields: Partial<SubmitTaskRequest> = {}, reversal = Reversal.UNDO): Promise<string> {
    const id = newId();
    await this.record(invoke(STARTED, id, { reversal }));
    await this.submit({ id, ...fields });
    return id;
  }

  async suspend(waits: Partial<Suspension>): Promise<void> {
    const value = { ...Suspension.decode(new Uint8Array()), knownEvents: 0, ...waits };
    await this.#end({ $case: "suspended", value });
  }

  async resume(waits: Partial<Suspension> = { snoozeMs: 0 }): Promise<Run> {
    await this.suspend(waits);
    return Run.of(this.id);
  }

  fail(name = "Error", message = "declined"): Promise<TaskView> {
    return this.#end({
      $case: "failure",
      value: { error: { name, message, stack: "" }, retryable: false, timedOut: false },
    });
  }

  async stopAt(name: string, more: Partial<Written> = {}): Promise<TaskView> {
    await this.record(step(STOPPED, name, { value: '"why"', ...more }));
    return this.fail(STOPPED_ERROR);
  }

  complete(value = "null"): Promise<TaskView> {
    return this.#end({ $case: "result", value });
  }

  #end(outcome: Parameters<RawWorker["report"]>[1]): Promise<TaskView> {
    worker.report(this.task, outcome);
    return waitFor("the attempt ends", async () => {
      const task = await mesh.http.task(this.id);
      return task.history.some(({ fence }) => fence === this.task.fence) && task;
    });
  }
}

async function retry(id: string, query = "", resolution?: object): Promise<unknown> {
  return (await mesh.http.call("POST", `/tasks/${id}/retry${query}`, resolution && { resolution }))
    .body;
}

const statusOf = async (id: string): Promise<string> => (await mesh.http.task(id)).status;
const cancel = (id: string): Promise<unknown> => mesh.http.expectOk("DELETE", `/tasks/${id}`);
const matching = (pattern: RegExp | string): unknown => expect.stringMatching(pattern);

test("a waiting task resumes with its facts after Redis is wiped, and they are encrypted and traced", async () => {
  const traceId = "ab".repeat(16);
  const first = await Run.start({ traceparent: `00-${traceId}-b7ad6b7169203331-01` });
  await first.record(CHARGED, {
    type: STARTED,
    kind: CallKind.EVENT,
    name: "ok",
    event: "ok",
    delayMs: 60_000,
  });
  await first.suspend({ events: ["ok"], snoozeMs: 60_000 });
  await mesh.wipeRedis();
  await waitFor(
    "the event is accepted",
    async () =>
      (await mesh.http.call("POST", `/tasks/${first.id}/events/ok`, ["secret yes"])).status === 200,
  );

  const second = await Run.of(first.id);
  const state = await second.sync();
  expect(state).toMatchObject({
    calls: [
      { value: '"secret card"', key: "k1" },
      { status: CallStatus.OPEN, isPosition: true },
    ],
    events: [{ slot: "ok", value: '["secret yes"]' }],
    knownEvents: 1,
  });
  expect(state.calls[1]?.wakeAtMs).toBeGreaterThan(state.nowMs);
  expect((await second.sync("", true)).calls.map(({ name }) => name)).toEqual(["ok"]);
  await expect(first.sync()).rejects.toMatchObject({ code: "already_ended" });
  const request = { id: first.id, fence: second.task.fence, cursor: "", isRefresh: false };
  await expect(call("syncWorkflow", request, asOther)).rejects.toMatchObject({ code: "not_found" });
  await second.record({ type: COMPLETED, kind: CallKind.EVENT, name: "ok", slot: "ok" });
  await second.complete();

  expect(await mesh.http.expectOk("GET", `/tasks/${first.id}/steps`)).toMatchObject({
    steps: [
      { name: "charge", undo: "function", idempotencyKey: "k1" },
      { name: "ok", status: "completed", value: ["secret yes"] },
    ],
  });
  const key = new RedisKeys(mesh.config.mesh).steps(first.id);
  expect((await mesh.redis.withClient((redis) => redis.hvals(key))).join()).not.toContain("secret");
  await waitFor("the calls are traced", () =>
    ["step charge", "wait ok"].every((name) =>
      receiver.of(traceId).some((span) => span.name === name),
    ),
  );
  expect(await mesh.contradictions()).toEqual([]);
});

test("invalid facts are rejected one by one, and large results take several pages", async () => {
  const run = await Run.start();
  const large = JSON.stringify("x".repeat(1_048_576));
  expect(await run.send([CHARGED], asOther)).toEqual(["already_ended fence"]);
  expect(
    await run.send([
      step(FactType.RESOLVED_DONE, "a"),
      step(COMPLETED, ""),
      step(COMPLETED, "a", { sequence: 0 }),
      step(COMPLETED, "a", { key: "k".repeat(129) }),
      step(COMPLETED, "a", { value: "{" }),
      step(STARTED, "a", { kind: CallKind.INVOKE }),
      step(STOPPED, "a", { value: "1" }),
      step(COMPLETED, "large", { value: large }),
      step(COMPLETED, "small", { value: "1" }),
    ]),
  ).toEqual(
    ["fact.type", "fact.name", "fact.sequence", "fact.key", "value", "fact.childId", "value"].map(
      (field) => `invalid_field ${field}`,
    ),
  );

  const { calls, nextCursor } = await run.sync();
  await run.record(step(COMPLETED, "later"));
  expect(calls.map(({ value }) => value === large)).toEqual([true]);
  expect(await run.sync(nextCursor)).toMatchObject({
    calls: [{ name: "small", value: "1" }],
    nextCursor: "",
  });
  await expect(run.sync("x")).rejects.toMatchObject({ code: "invalid_cursor" });
});

const withoutFact = ({ id, task }: Run, name: string) => ({
  steps: [{ taskId: id, fence: task.fence, kind: StepKind.RUN, name, value: "" }],
  queues: [],
});
const listMarks = ({ id, task }: Run) =>
  call("listTaskSteps", { id, fence: task.fence, cursor: "" });

test("a worker can neither record nor replay steps without facts", async () => {
  const run = await Run.start();
  const rejection = { code: "invalid_field", message: matching("upgrade the worker") };

  for (const name of ["charge", "taskmesh:undoable:1:1:charge"])
    expect(await call("recordSteps", withoutFact(run, name))).toMatchObject({
      rejected: [{ problem: rejection }],
    });
  await run.record(CHARGED);
  await expect(listMarks(run)).rejects.toMatchObject(rejection);
});

test("the next attempt finds the marks of an earlier one, which operators do not see", async () => {
  const first = await Run.start();
  const { fence } = first.task;
  const names = [`taskmesh:start:${fence}`, `taskmesh:final:${fence}`];
  for (const name of names)
    expect(await call("recordSteps", withoutFact(first, name))).toMatchObject({ rejected: [] });
  expect(await mesh.http.expectOk("GET", `/tasks/${first.id}/steps`)).toMatchObject({ steps: [] });
  await mesh.http.expectOk("POST", `/tasks/${first.id}/events/ok`);

  const second = await first.resume();

  expect((await listMarks(second)).steps).toMatchObject(names.map((name) => ({ name, fence })));
  await expect(listMarks(first)).rejects.toMatchObject({ code: "already_ended" });
});

test("two parents wait for one child with a unique key, which runs once", async () => {
  const [first, second] = [await Run.start(), await Run.start()];
  const child = await first.submit({ id: newId(), uniqueKey: "one" });
  const shared = { id: newId(), uniqueKey: "one" };
  expect(await second.submit(shared)).toBe(child);
  await first.suspend({ children: true });
  await second.suspend({ children: true });

  await (await Run.of(child)).complete();

  await Run.of(first.id);
  expect(await (await Run.of(second.id)).submit(shared)).toBe(child);
  expect(await mesh.contradictions()).toEqual([]);
});

test("a suspended run can stop its task, which starts no rollback until it is resolved", async () => {
  const first = await Run.start();
  const { id } = first;
  await first.record(CHARGED);
  await first.suspend({ events: ["never"] });
  const stop = step(STOPPED, "bill", {
    reversal: Reversal.UNDO,
    isInserted: true,
    value: '"secret reason"',
  });
  expect(await first.send([stop], asOther)).toEqual(["already_ended fence"]);
  await first.record(stop);
  const second = await Run.of(id);
  expect((await second.sync()).stop).toMatchObject({
    name: "bill",
    reason: "secret reason",
    isRecorded: true,
  });
  expect(await retry(id, "", { done: true })).toMatchObject({ code: "not_retryable" });
  expect(await second.fail(STOPPED_ERROR)).toMatchObject({ status: "dead", stopped: true });
  expect((await mesh.http.expectOk<StepPageJson>("GET", `/tasks/${id}/steps`)).stoppedAt).toBe(
    "bill",
  );

  expect(await retry(id, "", { step: "typo", done: true })).toMatchObject({
    code: "invalid_field",
  });
  expect(await retry(id, "", { done: false, value: 1 })).toMatchObject({ code: "invalid_field" });
  expect(await retry(id, "?failed=true", { done: true })).toMatchObject({ code: "invalid_field" });
  expect(await retry(id, "", { done: true, value: "secret bill" })).toMatchObject({
    status: "pending",
  });
  const { calls, stop: after } = await (await Run.of(id)).sync();
  expect([calls[1], after]).toMatchObject([
    { value: '"secret bill"', reversal: Reversal.UNDO, isResolved: true },
    undefined,
  ]);
  const key = new RedisKeys(mesh.config.mesh).steps(id);
  expect((await mesh.redis.withClient((redis) => redis.hvals(key))).join()).not.toContain("secret");
});

test("a retry that would replay its fatal failure is rejected, and names the step to retry from", async () => {
  const run = await Run.start();
  const { id } = run;
  await run.record(
    step(COMPLETED, "load"),
    step(FAILED, "send", { value: '{"name":"Error","message":"no"}' }),
    step(SEEN, "send"),
    step(COMPLETED, "alert"),
    step(FATAL, "send"),
  );
  await run.fail();

  for (const query of ["", "?failed=true"])
    expect(JSON.stringify(await retry(id, query))).toContain(
      `taskmesh retry ${id} --from-step 'send'`,
    );
  expect(
    await mesh.http.expectOk("POST", "/tasks/actions", { action: "retry", ids: [id] }),
  ).toMatchObject({ ids: [] });
  expect(await retry(id, "?fromStep=typo")).toMatchObject({ code: "invalid_field" });
  expect(await mesh.http.expectOk("GET", `/tasks/${id}/steps?fromStep=send`)).toMatchObject({
    steps: [{ discarded: false }, { status: "failed", discarded: true }, { discarded: true }],
    failures: [{ name: "send", error: "Error: no" }],
  });
  await retry(id, "?fromStep=send");
  expect(await (await Run.of(id)).sync()).toMatchObject({
    calls: [{ name: "load" }],
    keySalt: matching(/^retried:/),
  });
});

test("a rollback cancels the invoked children that it can, and a retry continues them", async () => {
  const first = await Run.start();
  const { id } = first;
  const [unstarted, running] = [await first.invoke({ queue: "idle" }), await first.invoke()];
  const child = await Run.of(running);
  await first.record(invoke(STARTED, newId()));
  await cancel(id);

  const second = await Run.of(id);
  const failed = { ready: { type: FAILED, isUncertain: false } };
  const before = await second.sync();
  expect(before.calls).toMatchObject([failed, { ready: undefined }, failed]);
  expect([await statusOf(unstarted), await statusOf(running)]).toEqual(["cancelled", "running"]);
  await second.record(...[0, 2].map((at) => invoke(FAILED, before.calls[at]?.childId ?? "")));
  await second.suspend({ childIds: [running] });
  await child.complete('"paid"');
  const third = await Run.of(id);
  expect((await third.sync("", true)).calls).toMatchObject([
    { ready: { type: COMPLETED, value: '"paid"' } },
  ]);
  await third.record(invoke(COMPLETED, running));
  const { undos = [] } = (await third.sync("", true)).rollback ?? {};
  await third.record(...undos.map(({ name }) => ({ type: COMPLETED, kind: CallKind.UNDO, name })));
  await third.suspend({ rolledBack: true, snoozeMs: 0 });

  expect(JSON.stringify(await retry(unstarted))).toContain(`retry the parent, ${id}, instead`);
  await retry(id);
  const fourth = await Run.of(id);
  const [reopened, renewed] = (await fourth.sync()).calls;
  expect([reopened?.childId, renewed?.childId === running, await statusOf(unstarted)]).toEqual([
    unstarted,
    false,
    "cancelled",
  ]);
  await fourth.record(invoke(STARTED, unstarted));
  expect((await fourth.sync("", true)).calls).toMatchObject([{ ready: undefined }]);
  expect(await statusOf(unstarted)).toBe("pending");
  await cancel(unstarted);
  expect((await fourth.sync("", true)).calls).toMatchObject([failed]);
});

test("a child that dies with an unknown effect has an uncertain outcome", async () => {
  const parent = await Run.start();
  const children = [await Run.of(await parent.invoke()), await Run.of(await parent.invoke())];
  for (const [at, child] of children.entries()) {
    await child.record(step(FAILED, "charge", { isUncertain: at === 0 }));
    await child.fail();
  }
  const outcomes = (await parent.sync()).calls.map(({ ready }) => ready);
  expect(outcomes.map((ready) => ready?.isUncertain)).toEqual([true, false]);
  expect(JSON.parse(outcomes[1]?.value ?? "")).toEqual({
    ...{ id: children[1]?.id, type: "order", status: "dead" },
    error: { name: "Error", message: "declined" },
  });
});

test("an invocation waits for a shared child, and a rollback leaves that alone", async () => {
  const [owner, first] = [await Run.start(), await Run.start()];
  const shared = await owner.submit({ uniqueKey: "shared", queue: "idle" });
  const requested = await first.invoke({ uniqueKey: "shared", queue: "idle" });
  expect(
    await call("listKnownChildren", { id: first.id, fence: first.task.fence, cursor: "" }),
  ).toMatchObject({
    children: [],
    shared: { ids: { [requested]: shared } },
  });
  await first.suspend({ childIds: [requested] });
  expect(await statusOf(first.id)).toBe("scheduled");
  await cancel(first.id);
  expect((await (await Run.of(first.id)).sync()).calls).toMatchObject([
    { ready: { type: FAILED, isUncertain: false } },
  ]);
  expect(await statusOf(shared)).toBe("pending");
});

test("a child outside the token's queues stops its parent, and its result stays hidden", async () => {
  const run = await Run.start();
  const { id } = await mesh.http.expectOk<TaskView>("POST", "/tasks", {
    type: "sleep",
    queue: "mail",
    data: { ms: 1 },
    delayMs: 60_000,
  });
  await run.record(invoke(STARTED, id));
  expect(await run.sync()).toMatchObject({
    stop: { reason: matching("outside the queues") },
    calls: [{ ready: undefined }],
  });
});

test("a stopped child stops its ancestors, and they continue once it is resolved", async () => {
  const root = await Run.start();
  const parent = await Run.of(await root.submit());
  await root.record({ type: STARTED, kind: CallKind.CHILDREN, name: "children" });
  const child = await Run.of(await parent.invoke());
  await child.stopAt("ship");
  for (const [run, cause] of [
    [parent, child],
    [root, parent],
  ] as const) {
    const { stop } = await run.sync();
    expect(stop).toMatchObject({
      isRecorded: true,
      reason: matching(`^child ${cause.id} has stopped`),
    });
    await run.fail(STOPPED_ERROR, stop?.reason);
    expect(JSON.stringify(await retry(run.id))).toContain(`has stopped with its child ${cause.id}`);
  }

  await retry(child.id, "", { done: false });

  for (const { id } of [child, parent, root])
    expect((await (await Run.of(id)).sync()).stop).toBeUndefined();
});

test("a wait for children lists their failures, and a retry of failed work skips those that were seen", async () => {
  const run = await Run.start();
  const origin = { scope: "", digest: "d", isKeyed: false };
  const [done, seen] = [await run.submit({ origin }), await run.submit({ data: '"secret"' })];
  const wait = (type: FactType, name: string): Written => ({
    type,
    kind: CallKind.CHILDREN,
    name,
    hasFailures: type === COMPLETED,
  });
  await run.record(wait(STARTED, "children"));
  await (await Run.of(done)).complete();
  expect(await run.sync()).toMatchObject({ hasChildren: true, calls: [{ ready: undefined }] });
  await (await Run.of(seen)).fail();
  const { ready } = (await run.sync()).calls[0] ?? {};
  expect(JSON.parse(ready?.value ?? "")).toMatchObject({
    total: 2,
    completed: 1,
    dead: 1,
    failed: { [seen]: "dead" },
  });
  expect(
    (await call("listKnownChildren", { id: run.id, fence: run.task.fence, cursor: "" })).children,
  ).toMatchObject([
    { id: done, origin, data: undefined, isRequired: true },
    { id: seen, origin: undefined, data: '"secret"' },
  ]);
  await run.record(wait(COMPLETED, "children"), wait(SEEN, "children"));
  const unseen = await run.submit();
  await (await Run.of(unseen)).fail();
  await run.record(wait(COMPLETED, "children#2"));
  await run.fail();

  await retry(run.id, "?failed=true");

  await Run.of(unseen);
  expect(await statusOf(seen)).toBe("dead");
});
