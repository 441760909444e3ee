// Tests the HTTP routes for tasks.
import { afterAll, beforeAll, beforeEach, describe, expect, it } from "vitest";
import {
  AttemptOutcome,
  BackoffType,
  type Task,
  TaskStatus,
} from "../../../src/gen/mesh/v1/task.js";
import { TaskOrder } from "../../../src/gen/mesh/v1/task_selection.js";
import { until } from "../../support/platform/discovery/until.js";
import { FakeMesh } from "../../support/gateway/fake-mesh.js";

let mesh: FakeMesh;
beforeAll(async () => {
  mesh = await FakeMesh.start({ limits: { batchItems: 5, waitMs: 20_000 } });
});
afterAll(() => mesh.close());
beforeEach(() => mesh.tasks.clear());

const lastItem = () => mesh.node("n1").submissions.at(-1)?.items.at(-1);
const post = (payload: unknown, headers: Record<string, string> = {}) =>
  mesh.app.inject({
    method: "POST",
    url: "/tasks",
    payload: JSON.stringify(payload),
    headers: { "content-type": "application/json", ...headers },
  });
const get = (url: string) => mesh.app.inject({ method: "GET", url });

async function submitTask(): Promise<string> {
  const response = await post({ type: "process" });
  return response.json<{ id: string }>().id;
}

describe("POST /tasks", () => {
  it("returns 201 with the task's location and all its fields", async () => {
    const response = await post({ type: "process", data: "Hello World" });

    const task = response.json<Record<string, unknown>>();
    expect(response.statusCode).toBe(201);
    expect(response.headers.location).toBe(`/tasks/${String(task["id"])}`);
    expect(response.headers["content-type"]).toBe("application/json; charset=utf-8");
    expect(task).toMatchObject({
      type: "process",
      data: "Hello World",
      queue: "default",
      priority: 5,
      status: "pending",
      attempts: 0,
      maxAttempts: 3,
      createdAt: "2023-11-14T22:13:20.000Z",
      runAt: "2023-11-14T22:13:20.000Z",
      startedAt: null,
      finishedAt: null,
      workerId: null,
      fence: null,
      durability: { level: "quorum", index: 1 },
      result: null,
      error: null,
      progress: null,
      history: [],
    });
  });

  it("passes every option to the node", async () => {
    await post({
      type: "process",
      data: { ms: 5 },
      queue: "mail",
      priority: "high",
      runAt: "2030-01-01T00:00:00+01:00",
      maxAttempts: 7,
      backoff: { type: "fixed", delayMs: 90_000 },
      timeoutMs: 1_000,
      requires: ["gpu"],
      idempotencyKey: "k",
    });

    expect(lastItem()).toMatchObject({
      data: '{"ms":5}',
      queue: "mail",
      priority: 8,
      runAtMs: Date.parse("2029-12-31T23:00:00Z"),
      maxAttempts: 7,
      backoff: { type: BackoffType.FIXED, delayMs: 90_000, maxMs: 3_600_000, jitter: 0.2 },
      timeoutMs: 1_000,
      requires: ["gpu"],
      idempotencyKey: "k",
    });
  });

  it.each([
    ["low", 2],
    ["normal", 5],
    ["high", 8],
    [0, 0],
    [9, 9],
  ])("maps the priority %s to %i", async (given, expected) => {
    await post({ type: "process", priority: given });

    expect(lastItem()?.priority).toBe(expected);
  });

  it("returns 200 and the same task for the same Idempotency-Key", async () => {
    const first = await post({ type: "process" }, { "idempotency-key": "same" });
    const second = await post({ type: "process", idempotencyKey: "same" });

    expect([first.statusCode, second.statusCode]).toEqual([201, 200]);
    expect(second.json()).toEqual(first.json());
    expect(second.headers.location).toBe(first.headers.location);
  });

  it.each([
    ["nothing", { type: "process", data: { b: [1], a: null } }, undefined],
    ["its data", { type: "process", data: { a: null, b: [2] } }, ["data"]],
    ["its type and data", { type: "resize" }, ["type", "data"]],
  ])(
    "reports that the task of a known Idempotency-Key differs in %s",
    async (_, retried, differs) => {
      const body = { type: "process", data: { a: null, b: [1] }, idempotencyKey: "same" };
      const first = await post(body);
      const second = await post({ ...retried, idempotencyKey: "same" });

      expect(second.statusCode).toBe(200);
      expect(second.json()).toEqual({ ...first.json<object>(), differs });
    },
  );

  it.each([null, 0, false, "", 'é\u2028"\\', [1, [2]], { a: { b: null } }, { __proto__x: 1 }])(
    "keeps any JSON value as data: %j",
    async (data) => {
      const { id } = (await post({ type: "process", data })).json<{ id: string }>();

      expect((await get(`/tasks/${id}`)).json<{ data: unknown }>().data).toEqual(data);
    },
  );

  it("keeps a prototype pollution key as plain data", async () => {
    const response = await mesh.app.inject({
      method: "POST",
      url: "/tasks",
      headers: { "content-type": "application/json" },
      payload: '{"type":"process","data":{"__proto__":{"polluted":true},"constructor":1}}',
    });

    expect(response.statusCode).toBe(201);
    expect(lastItem()?.data).toBe('{"__proto__":{"polluted":true},"constructor":1}');
    expect("polluted" in {}).toBe(false);
  });

  it("passes a W3C traceparent on", async () => {
    const traceparent = `00-${"a".repeat(32)}-${"b".repeat(16)}-01`;

    await post({ type: "process" }, { traceparent });

    expect(lastItem()?.traceparent).toBe(traceparent);
  });
});

describe("GET /tasks/{id}", () => {
  it("returns a finished task with its attempts", async () => {
    const id = await submitTask();
    const before = mesh.tasks.get(id);
    if (before === undefined) throw new Error("the task was not stored");
    const finished: Task = {
      ...before,
      status: TaskStatus.DEAD,
      attempts: 1,
      startedAtMs: 1_700_000_001_000,
      finishedAtMs: 1_700_000_002_000,
      workerId: "n2",
      fence: 42,
      error: { name: "Error", message: 'no "luck"', stack: "secret" },
      progress: 50,
      history: [
        {
          attempt: 1,
          workerId: "n2",
          fence: 42,
          startedAtMs: 1_700_000_001_000,
          finishedAtMs: 1_700_000_002_000,
          outcome: AttemptOutcome.TIMED_OUT,
          error: "no luck",
          endedIndex: 43,
          stack: "Error: no luck\n    at work",
        },
      ],
    };
    mesh.tasks.set(id, finished);

    expect((await get(`/tasks/${id}`)).json()).toMatchObject({
      status: "dead",
      startedAt: "2023-11-14T22:13:21.000Z",
      workerId: "n2",
      fence: 42,
      error: { name: "Error", message: 'no "luck"' },
      progress: 50,
      history: [
        {
          attempt: 1,
          workerId: "n2",
          fence: 42,
          startedAt: "2023-11-14T22:13:21.000Z",
          finishedAt: "2023-11-14T22:13:22.000Z",
          outcome: "timed_out",
          error: "no luck",
          stack: "Error: no luck\n    at work",
        },
      ],
    });
  });

  it("reads from a state that includes the client's own submission", async () => {
    const id = await submitTask();

    await get(`/tasks/${id}`);

    const read = mesh.nodes.flatMap(({ reads }) => reads).find((request) => request.id === id);
    expect(read?.minIndex).toBeGreaterThan(0);
  });

  it.each([
    ["10s", 10_000],
    ["9500ms", 9_500],
  ])("waits for %s", async (wait, waitMs) => {
    const id = await submitTask();

    await get(`/tasks/${id}?wait=${wait}&consistency=linearizable`);

    const read = mesh.nodes.flatMap(({ reads }) => reads).find((request) => request.id === id);
    expect(read?.linearizable).toBe(true);
    expect(read?.waitMs).toBeLessThanOrEqual(waitMs);
    // Elapsed time is subtracted. A wrong unit would be much further off.
    expect(read?.waitMs).toBeGreaterThan(waitMs / 10);
  });

  it("cancels a wait when the client disconnects", async () => {
    const url = await mesh.listen();
    const id = await submitTask();
    const reads = () => mesh.nodes.flatMap((node) => node.reads).filter((read) => read.id === id);
    for (const node of mesh.nodes) node.holdReads = true;
    const client = new AbortController();
    const waiting = fetch(`${url}/tasks/${id}?wait=20s`, { signal: client.signal });
    waiting.catch(() => undefined);
    await until(() => reads().length === 1);

    client.abort();
    await expect(waiting).rejects.toThrow();
    await until(() => mesh.nodes.some(({ cancelledReads }) => cancelledReads.includes(id)));

    for (const node of mesh.nodes) node.holdReads = false;
    expect(reads()).toHaveLength(1);
  });
});

describe("the other task calls", () => {
  it("list tasks and pass on the filters", async () => {
    await submitTask();

    const response = await get(
      "/tasks?status=dead,cancelled&type=a,b&queue=mail&worker=n1&to=2026-01-01T00:00:00Z" +
        "&q=ann&error=gone&group=1f&order=oldest&limit=10&cursor=abc",
    );

    expect(response.json()).toMatchObject({ tasks: [{ type: "process" }], nextCursor: "next" });
    const list = mesh.nodes.flatMap(({ lists }) => lists).at(-1);
    expect(list).toMatchObject({ limit: 10, cursor: "abc", order: TaskOrder.OLDEST });
    expect(list?.filter).toEqual({
      statuses: [TaskStatus.DEAD, TaskStatus.CANCELLED],
      // A type may have a comma in it.
      types: ["a,b", "a", "b"],
      queues: ["mail"],
      workerIds: ["n1"],
      fromMs: undefined,
      toMs: Date.parse("2026-01-01T00:00:00Z"),
      text: "ann",
      error: "gone",
      errorGroup: "1f",
      ids: [],
    });
  });

  it.each([
    ["status=dead,gone", "status"],
    ["worker=a%20b", "worker"],
    ["from=yesterday", "from"],
    ["order=any", "order"],
    ["q=", "q"],
  ])("reject %s and name %s", async (query, field) => {
    const response = await get(`/tasks?${query}`);

    expect(response.statusCode).toBe(422);
    expect(response.json()).toMatchObject({ code: "invalid_field", field });
  });

  it.each([
    [{ resolution: { step: "charge" } }, "resolution.done"],
    [{ resolution: { step: "", done: true } }, "resolution.step"],
    [{ fromStep: "charge" }, "fromStep"],
  ])("reject a retry with %j", async (payload, field) => {
    const url = `/tasks/${await submitTask()}/retry`;
    const response = await mesh.app.inject({ method: "POST", url, payload });

    expect(response.json()).toMatchObject({ code: "invalid_field", field });
  });

  it("cancel and retry a task", async () => {
    const id = await submitTask();

    const cancelled = await mesh.app.inject({ method: "DELETE", url: `/tasks/${id}` });
    const retried = await mesh.app.inject({ method: "POST", url: `/tasks/${id}/retry` });

    expect(cancelled.json()).toMatchObject({ id, status: "cancelled" });
    expect(retried.json()).toMatchObject({ id, status: "pending" });
  });
});
