// Tests finding, counting and changing tasks in bulk, by filter or ID, on a real mesh.
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { afterAll, beforeAll, expect, onTestFinished, test } from "vitest";
import { connect } from "taskmesh/client";
import { createWorker } from "taskmesh/worker";
import { SUPPORTED_VERSION } from "../../../src/queue/state/mesh-version.js";
import { cli } from "../../support/built-cli.js";
import type { ProblemView, TaskView } from "../../support/mesh-http.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { waitFor } from "../../support/wait-for.js";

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
  [{ action: "retry", all: true, descendants: true }, "descendants"],
  [{ action: "cancel", all: true, dependents: true }, "dependents"],
  [{ action: "retry", all: true, cursor: "x" }, "cursor"],
])("%j is rejected and names %s", async (body, field) => {
  const response = await mesh.http.call<ProblemView>("POST", "/tasks/actions", body);

  expect(response).toMatchObject({ status: 422, body: { field } });
});

test("the SDK deletes only previewed tasks, also children that a later page releases", async () => {
  const client = await connect({ nodes: mesh.addressOf("n1") });
  onTestFinished(() => client.close());
  await expect.poll(() => mesh.http.supportsVersion(SUPPORTED_VERSION)).toBe(true);
  const worker = createWorker({
    nodes: mesh.addressOf("n1"),
    stopOnSignals: false,
    handlers: {
      spread: async (_, ctx) => {
        const options = { queue: "previewed", delayMs: 3_600_000 };
        await Promise.all(
          Array.from({ length: 1_100 }, (_, at) => ctx.submit("process", at, options)),
        );
        await ctx.waitForChildren();
      },
    },
  });
  await worker.start();
  onTestFinished(() => worker.stop());
  const parent = await mesh.http.submit({ type: "spread", queue: "previewed" });
  await waitFor("it waits", async () => (await mesh.http.task(parent.id)).status === "scheduled");
  const filter = { queue: "previewed" };

  const cancellation = await client.previewMany(
    "cancel",
    { ids: [parent.id] },
    { descendants: true },
  );
  expect(Object.values(cancellation.effects)).toEqual(Array(1_100).fill("descendant"));
  await client.applyPreview(cancellation);
  const deletion = await client.previewMany("delete", filter);
  const later = await mesh.http.submit({ type: "process", delayMs: 3_600_000, ...filter });
  await client.cancel(later.id);

  const { ids, skipped } = await client.applyPreview(deletion);
  expect([ids.length, skipped]).toEqual([1_101, {}]);
  expect((await mesh.http.tasksOf("previewed")).map(({ id }) => id)).toEqual([later.id]);
});

test("the CLI changes only the tasks of a saved preview", async () => {
  const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-preview-"));
  onTestFinished(() => rmSync(folder, { recursive: true }));
  const options = [
    "--queue",
    "saved",
    "--preview",
    path.join(folder, "tasks.json"),
    "--url",
    mesh.http.url,
  ];
  await submitToPausedQueue("saved", 2);

  expect((await cli(["tasks", "cancel", ...options])).stdout).toContain("2 would be cancelled");
  await submitToPausedQueue("saved", 1);

  expect((await cli(["tasks", "delete", ...options, "--yes"])).stderr).toContain(
    "not a preview of this command",
  );
  expect((await cli(["tasks", "cancel", ...options, "--yes"])).stdout).toBe("2 cancelled\n");
  expect((await statusesOf("saved")).sort()).toEqual(["cancelled", "cancelled", "pending"]);
});

test("of concurrent edits with one revision, only one takes effect", async () => {
  const [{ id } = { id: "" }] = await submitToPausedQueue("edited", 1);
  const { revision } = await mesh.http.expectOk<{ revision: number }>("GET", `/tasks/${id}`);
  const schedule = (limit: number) => ({ everyMs: 3_600_000, limit, task: { type: "process" } });
  const statusesOfAll = async (send: (value: number) => Promise<{ status: number }>) =>
    (await Promise.all([1, 2, 3].map(send))).map(({ status }) => status).sort((a, b) => a - b);

  expect(
    await statusesOfAll((data) =>
      mesh.http.call("PATCH", `/tasks/${id}?ifRevision=${revision}`, { data }),
    ),
  ).toEqual([200, 409, 409]);
  expect(
    await statusesOfAll((limit) =>
      mesh.http.call("PUT", "/schedules/new?ifRevision=0", schedule(limit)),
    ),
  ).toEqual([201, 409, 409]);
});
