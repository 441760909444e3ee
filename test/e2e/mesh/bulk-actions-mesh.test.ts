// Tests finding, counting and changing tasks in bulk, by filter or ID, on a real mesh.
import { afterAll, beforeAll, expect, test } from "vitest";
import type { ProblemView, TaskView } from "../../support/mesh-http.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";

interface ActionResult {
  readonly count: number;
  readonly ids: readonly string[];
  readonly nextCursor: string | null;
}
interface Group {
  readonly id: string;
  readonly type: string;
  readonly count: number;
  readonly error: { readonly message: string };
}

let mesh: TestMesh;
beforeAll(async () => {
  mesh = await startMesh();
});
afterAll(() => mesh.close(), 60_000);

const runAction = (body: object) =>
  mesh.http.expectOk<ActionResult>("POST", "/tasks/actions", body);

/** Pauses a queue and submits `count` tasks to it. */
async function submitToPausedQueue(queue: string, count: number): Promise<readonly TaskView[]> {
  await mesh.http.expectOk("POST", `/queues/${queue}/pause`);
  const tasks: TaskView[] = [];
  for (let i = 0; i < count; i += 1) {
    tasks.push(await mesh.http.submit({ type: "process", data: `order ${i}`, queue }));
  }
  return tasks;
}
const statusesOf = async (queue: string) =>
  (await mesh.http.tasksOf(queue)).map(({ status }) => status);

test("counts matching tasks, cancels them page by page and leaves the others alone", async () => {
  await submitToPausedQueue("cancelled", 5);
  await submitToPausedQueue("kept", 1);
  const filter = { queue: "cancelled", q: "ORDER" };

  const { count } = await runAction({ action: "cancel", filter, dryRun: true });
  expect(count).toBe(5);
  expect(await statusesOf("cancelled")).toEqual(Array(5).fill("pending"));

  const first = await runAction({ action: "cancel", filter, limit: 3 });
  expect(first.count).toBe(3);
  const rest = await runAction({ action: "cancel", filter, limit: 3, cursor: first.nextCursor });
  expect(rest).toMatchObject({ count: 2, nextCursor: null });
  expect(await statusesOf("cancelled")).toEqual(Array(5).fill("cancelled"));
  expect(await statusesOf("kept")).toEqual(["pending"]);
});

test("a call repeated with the same key changes nothing more and returns the same response", async () => {
  await submitToPausedQueue("repeated", 4);
  const body = { action: "cancel", filter: { queue: "repeated" }, limit: 2 };
  const call = (request: object) =>
    mesh.http.call<ActionResult>("POST", "/tasks/actions", request, {
      "idempotency-key": "cancel-2",
    });

  const first = await call(body);
  const repeated = await call(body);

  expect(first.body.count).toBe(2);
  expect(repeated.body).toEqual(first.body);
  expect((await statusesOf("repeated")).sort()).toEqual([
    ...["cancelled", "cancelled", "pending", "pending"],
  ]);
  const other = await call({ ...body, cursor: first.body.nextCursor });
  expect(other).toMatchObject({ status: 422, body: { code: "key_reused" } });
});

test("cancelled tasks are retried by ID, or by a filter that names their status", async () => {
  const [one, two] = await submitToPausedQueue("again", 2);
  const filter = { queue: "again" };
  await runAction({ action: "cancel", filter });

  expect((await runAction({ action: "retry", filter })).count).toBe(0);
  expect((await runAction({ action: "retry", ids: [one?.id] })).ids).toEqual([one?.id]);
  const byStatus = await runAction({ action: "retry", filter: { ...filter, status: "cancelled" } });
  expect(byStatus.ids).toEqual([two?.id]);
  expect(await statusesOf("again")).toEqual(["pending", "pending"]);
});

test("dead letters are grouped by type and error, and a group is dropped", async () => {
  const invalidTasks = ["no number", "none either"].map((data) => ({
    type: "sleep",
    data,
    queue: "dead",
  }));
  const failing = { type: "fail", data: { times: 9 }, queue: "dead", maxAttempts: 1 };
  for (const task of [...invalidTasks, failing]) {
    expect((await mesh.http.waitUntilFinished((await mesh.http.submit(task)).id)).status).toBe(
      "dead",
    );
  }

  const groups = async () =>
    (await mesh.http.expectOk<{ groups: Group[] }>("GET", "/dead-letters/groups?queue=dead"))
      .groups;
  const [sleep, fail] = await groups();
  expect([sleep, fail]).toMatchObject([
    { type: "sleep", count: 2, error: { name: "NonRetryableError" } },
    { type: "fail", count: 1 },
  ]);

  const dropped = await runAction({ action: "drop", filter: { group: sleep?.id } });
  expect(dropped.count).toBe(2);
  expect(await groups()).toEqual([fail]);
});

test("tasks are found by the node that ran them, by time and by key", async () => {
  const task = { type: "process", queue: "found", idempotencyKey: "invoice-9" };
  const { id } = await mesh.http.submit(task);
  const { workerId, createdAt } = await mesh.http.waitUntilFinished(id);
  const searchIds = async (query: Record<string, string>) => {
    const search = new URLSearchParams(query).toString();
    const { tasks } = await mesh.http.expectOk<{ tasks: TaskView[] }>("GET", `/tasks?${search}`);
    return tasks.map((one) => one.id);
  };

  expect(await searchIds({ q: "invoice-9" })).toEqual([id]);
  expect(await searchIds({ q: id })).toEqual([id]);
  expect(await searchIds({ queue: "found,none", worker: workerId ?? "" })).toEqual([id]);
  expect(await searchIds({ queue: "found", from: createdAt })).toEqual([id]);
  expect(await searchIds({ queue: "found", to: createdAt })).toEqual([]);
  expect(await searchIds({ queue: "found", order: "oldest", status: "completed,dead" })).toEqual([
    id,
  ]);
});

test.each([
  [{}, "action"],
  [{ action: "retry" }, "filter"],
  [{ action: "remove", filter: {} }, "action"],
  [{ action: "retry", filter: { status: "running" } }, "status"],
  [{ action: "retry", filter: { colour: "red" } }, "filter.colour"],
  [{ action: "retry", filter: {}, limit: 1_001 }, "limit"],
  [{ action: "retry", ids: [] }, "ids"],
  [{ action: "retry", filter: {}, descendants: true }, "descendants"],
  [{ action: "cancel", filter: {}, dependents: true }, "dependents"],
  [{ action: "retry", filter: {}, cursor: "x" }, "cursor"],
])("%j is rejected and names %s", async (body, field) => {
  const response = await mesh.http.call<ProblemView>("POST", "/tasks/actions", body);

  expect(response).toMatchObject({ status: 422, body: { field } });
});
