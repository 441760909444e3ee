// Tests that an atomic batch is stored completely or not at all, over HTTP, gRPC and the SDK.
import { type ClientMiddleware, connect } from "taskmesh/client";
import { ulid } from "ulid";
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from "vitest";
import type {
  SubmitTasksRequest,
  SubmitTasksResponse,
} from "../../../src/gen/mesh/v1/task_service.js";
import type { ProblemView, SubmittedView } from "../../support/mesh-http.js";
import { submission } from "../../support/queue-fixtures.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { waitFor } from "../../support/wait-for.js";

const LATER = { delayMs: 3_600_000 };
/** Each batch has a queue of its own. */
const SHARED_LATER = { ...LATER, keyScope: "mesh" };

let mesh: TestMesh;
let queueCount = 0;

beforeAll(async () => {
  mesh = await startMesh({ gateway: { retryForMs: 20_000 } });
}, 120_000);
afterAll(() => mesh.close(), 60_000);

const newQueue = (): string => `q${(queueCount += 1)}`;
const inQueue = (queue: string, items: readonly object[]): object[] =>
  items.map((item) => ({ type: "process", queue, ...item }));

async function accepted(queue: string, items: readonly object[]): Promise<SubmittedView[]> {
  const { results } = await mesh.http.expectOk<{ results: { task: SubmittedView }[] }>(
    ...(["POST", "/tasks/batch?atomic=true", inQueue(queue, items)] as const),
  );
  return results.map(({ task }) => task);
}

/** Also checks that nothing was stored. */
async function rejected(items: readonly object[]): Promise<ProblemView> {
  const queue = newQueue();
  const path = "/tasks/batch?atomic=true";
  const { body } = await mesh.http.call<ProblemView>("POST", path, inQueue(queue, items));
  expect(await storedIn(queue)).toEqual([]);
  return body;
}

/** The IDs of a queue's tasks, once Redis has everything that was proposed. */
async function storedIn(queue: string): Promise<string[]> {
  await mesh.http.task((await mesh.http.submit({ type: "process" })).id);
  return (await mesh.http.tasksOf(queue)).map(({ id }) => id).sort();
}

function grpc(
  node: string,
  request: Omit<SubmitTasksRequest, "resend">,
): Promise<SubmitTasksResponse> {
  return new Promise((resolve, reject) => {
    mesh
      .at(node)
      .tasks.submitTasks({ ...request, resend: false, atomic: true }, (error, response) => {
        if (error === null) resolve(response);
        else reject(error);
      });
  });
}

test("items share one entry, and depend on earlier ones by position", async () => {
  const tasks = await accepted(newQueue(), [
    { data: 1 },
    { data: 2 },
    { type: "gather", after: [0, 1] },
  ]);

  expect(new Set(tasks.map(({ durability }) => durability.index)).size).toBe(1);
  expect(await mesh.http.waitUntilFinished(tasks[2]?.id ?? "")).toMatchObject({
    result: [{ result: { output: "Processed: 1" } }, { result: { output: "Processed: 2" } }],
  });
});

test.for([
  ["an invalid field", { priority: 99 }, "invalid_field", "priority"],
  [
    "a field that only the leader checks",
    { deadlineMs: 1, ...LATER },
    "invalid_field",
    "deadlineMs",
  ],
  ["an unknown type", { type: "nobody-runs-this" }, "unknown_type", "type"],
  ["a missing dependency", { after: [ulid()] }, "invalid_field", "after"],
  ["its own position", { after: [1] }, "invalid_field", "after"],
  ["a later position", { after: [2] }, "invalid_field", "after"],
  ["a negative position", { after: [-1] }, "invalid_field", "after"],
] as const)("an item with %s rejects the batch", async ([, item, code, field]) => {
  expect(await rejected([{}, item, {}])).toMatchObject({
    ...{ status: 422, code, field: `items.1.${field}` },
    detail: expect.stringContaining("item 1 of the atomic batch") as string,
  });
});

test.for([
  ["10000", Array.from({ length: 10_001 }, () => ({}))],
  ["8388608", Array.from({ length: 9 }, () => ({ data: "x".repeat(1_000_000) }))],
  ["20000", Array.from({ length: 250 }, (_, at) => ({ after: [...Array(at).keys()] }))],
] as const)("a batch over the limit of %s is rejected", async ([limit, items]) => {
  expect(await rejected(items)).toMatchObject({
    ...{ status: 422, code: "too_many_items" },
    detail: expect.stringContaining(limit) as string,
  });
});

describe.for(["idempotencyKey", "uniqueKey"])("an item with %s", (field) => {
  test("returns the existing task, and its dependents wait for that", async () => {
    const key = { [field]: ulid(), ...SHARED_LATER };
    const { id } = await mesh.http.submit({ type: "process", ...key });

    const [first, dependent] = await accepted(newQueue(), [key, { after: [0] }]);

    expect(first?.id).toBe(id);
    expect(await mesh.http.task(dependent?.id ?? "")).toMatchObject({
      status: "scheduled",
      waitsFor: [id],
    });
  });

  test("resolves to an earlier item with the same key", async () => {
    const key = { [field]: ulid(), ...SHARED_LATER };

    const [first, second, dependent] = await accepted(newQueue(), [key, key, { after: [0, 1] }]);

    expect(second?.id).toBe(first?.id);
    expect(await mesh.http.task(dependent?.id ?? "")).toMatchObject({ waitsFor: [first?.id] });
  });

  test("has dependents that wait for the winner of a race for the key", async () => {
    for (let round = 0; round < 10; round += 1) {
      const [queue, key] = [newQueue(), { [field]: ulid(), ...SHARED_LATER }];
      const batches = Array.from({ length: 4 }, () => accepted(queue, [key, { after: [0] }]));
      const [{ id }, ...results] = await Promise.all([
        mesh.http.submit({ type: "process", ...key }),
        ...batches,
      ]);

      for (const [first, dependent] of results) {
        expect(first?.id).toBe(id);
        expect(await mesh.http.task(dependent?.id ?? "")).toMatchObject({
          status: "scheduled",
          waitsFor: [id],
        });
      }
    }
  });
});

test("a dependent waits for the holder of a unique key that a concurrent retry reacquires", async () => {
  for (let round = 0; round < 10; round += 1) {
    const key = { uniqueKey: ulid(), keyScope: "mesh", requires: ["nobody"] };
    const { id } = await mesh.http.submit({ type: "process", ...key });
    await mesh.http.expectOk("DELETE", `/tasks/${id}`);

    const [[first, dependent]] = await Promise.all([
      accepted(newQueue(), [key, { after: [0] }]),
      mesh.http.call("POST", `/tasks/${id}/retry`),
    ]);

    expect(await mesh.http.task(dependent?.id ?? "")).toMatchObject({
      status: "scheduled",
      waitsFor: [first?.id],
    });
  }
});

test("a key of a failed or removed task rejects the batch instead of cancelling a part", async () => {
  const key = { idempotencyKey: ulid(), ...SHARED_LATER };
  const { id } = await mesh.http.submit({ type: "process", ...key });
  await mesh.http.expectOk("DELETE", `/tasks/${id}`);

  expect(await rejected([key, { after: [0] }])).toMatchObject({
    status: 409,
    field: "items.1.after",
  });
  const [, cleanup] = await accepted(newQueue(), [key, { after: [0], onDependencyFailure: "run" }]);
  expect((await mesh.http.waitUntilFinished(cleanup?.id ?? "")).status).toBe("completed");

  await mesh.http.expectOk("POST", "/tasks/actions", { action: "delete", ids: [id] });
  expect(await rejected([{}, key])).toMatchObject({ status: 410, field: "items.1.idempotencyKey" });
});

test("a debounced item is merged, but no item can depend on it", async () => {
  const item = { debounce: { key: ulid(), ...LATER } };

  expect(await rejected([item, { after: [0] }])).toMatchObject({ field: "items.1.after" });
  const [first, second] = await accepted(newQueue(), [item, item]);
  expect(second?.id).toBe(first?.id);
});

test("a follower forwards a gRPC batch atomically", async () => {
  const [queue, id] = [newQueue(), ulid()];
  const item = submission({ type: "process", queue, ...LATER });
  const node = await mesh.follower();

  await expect(grpc(node, { items: [item, { ...item, priority: 99 }] })).rejects.toThrow(
    "item 1 of",
  );
  expect(await storedIn(queue)).toEqual([]);
  const response = await grpc(node, {
    items: [
      { ...item, id },
      { ...item, after: [id] },
    ],
  });
  expect(response.atomic).toBe(true);
  expect(await storedIn(queue)).toHaveLength(2);
});

test("a resend creates nothing, even if the tasks have finished and been removed", async () => {
  const queue = newQueue();
  const base = { type: "process", queue, retention: { completedMs: 0 } };
  const items = [{}, { uniqueKey: queue }, { uniqueKey: queue }].map((item) =>
    submission({ ...base, ...item, id: ulid() }),
  );
  const node = await mesh.follower();
  const idsOf = ({ results }: SubmitTasksResponse): unknown[] =>
    results.map(({ outcome }) => outcome?.$case === "submitted" && outcome.value.task?.id);
  const first = await grpc(node, { items });
  await waitFor("the tasks are removed", async () => (await storedIn(queue)).length === 0);

  const second = await grpc(node, { items });

  expect(idsOf(second)).toEqual(idsOf(first));
  expect(second.results).toMatchObject(
    items.map(() => ({ outcome: { value: { created: false } } })),
  );
});

test("client middleware wraps each task, and can reject the batch", async () => {
  const queue = newQueue();
  const seenIds: string[] = [];
  const middleware: ClientMiddleware = async (task, next) => {
    if (task.data === "forbidden") throw new Error("no");
    const handle = await next({ ...task, options: { ...task.options, queue } });
    seenIds.push(handle.id);
    return handle;
  };
  const client = await connect({ nodes: mesh.addressOf("n1"), middleware: [middleware] });
  onTestFinished(() => client.close());
  const submit = (data: string) =>
    client.submitMany(
      [
        { type: "process", data: 1 },
        { type: "process", data, after: [0] },
      ],
      { atomic: true },
    );

  await expect(submit("forbidden")).rejects.toMatchObject({ field: "items.1.task" });
  const ids = (await submit("allowed")).map(({ handle }) => handle.id);

  expect(seenIds.toSorted()).toEqual(ids);
  expect(await storedIn(queue)).toEqual(ids);
  expect(await client.submitMany([], { atomic: true })).toEqual([]);
});
