// Tests the calls that handlers make to the mesh from a node's handler host, a thread or an application's
// process.
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { createWorker, type HandlerContext, MeshRequestError, type Worker } from "taskmesh/worker";
import type { ProblemView } from "../../support/mesh-http.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { handlersOf } from "../../support/journal-handlers.mjs";

const QUICK_BACKOFF = { type: "fixed", delayMs: 10 };

let mesh: TestMesh;
let worker: Worker;
let rejection: unknown;

beforeAll(async () => {
  mesh = await startMesh({ worker: { leaseMs: 3_000 } });
  worker = createWorker({
    nodes: mesh.addressOf("n1"),
    stopOnSignals: false,
    log: () => undefined,
    handlers: {
      "family-outside": (task, context) => handlersOf("outside").family(task, context),
      "gather-outside": (_, context) => context.results(),
      "metadata-outside": (task) => task.metadata,
      refused: async (_, context: HandlerContext) => {
        await context.submit("process", 1, { priority: 10 }).catch((error: unknown) => {
          rejection = error;
        });
      },
    },
  });
  await worker.start();
});
afterAll(async () => {
  await worker.stop();
  await mesh.close();
});

describe("context.submit", () => {
  test.each(["family", "family-in-thread", "family-outside"])(
    "submits each child once with its parent, however often %s runs",
    async (type) => {
      const parent = await mesh.http.submit({
        type,
        data: { failures: 2 },
        backoff: QUICK_BACKOFF,
      });

      const finished = await mesh.http.waitUntilFinished(parent.id);

      expect(finished).toMatchObject({ status: "completed", attempts: 3, parent: null });
      const ids = finished.result as string[];
      const children = await Promise.all(ids.map((id) => mesh.http.waitUntilFinished(id)));
      expect(children.map(({ data }) => data)).toEqual([1, 2, "whole"]);
      expect(children).toMatchObject(ids.map(() => ({ parent: parent.id, status: "completed" })));
      expect(children[2]).toMatchObject({ after: ids.slice(0, 2), priority: 8 });
      const { tasks } = await mesh.http.expectOk<{ tasks: { parent: string }[] }>("GET", "/tasks");
      expect(tasks.filter((task) => task.parent === parent.id)).toHaveLength(3);
    },
  );

  test("rejects an invalid child with the name of the option", async () => {
    const { id } = await mesh.http.submit({ type: "refused" });

    await mesh.http.waitUntilFinished(id);

    expect(rejection).toBeInstanceOf(MeshRequestError);
    expect(rejection).toMatchObject({ code: "invalid_field", field: "priority" });
  });
});

describe("context.results", () => {
  test.each(["gather", "gather-outside"])(
    "gives %s the results of its dependencies",
    async (type) => {
      const done = await mesh.http.submit({ type: "process", data: "first" });
      const dead = await mesh.http.submit({ type: "fail", maxAttempts: 1 });
      const after = [done.id, dead.id];

      const { id } = await mesh.http.submit({ type, after, onDependencyFailure: "run" });

      expect((await mesh.http.waitUntilFinished(id)).result).toEqual([
        {
          id: done.id,
          status: "completed",
          result: { output: "Processed: first" },
          isLeftOut: false,
        },
        { id: dead.id, status: "dead", result: null, isLeftOut: false },
      ]);
    },
  );
});

test("metadata is stored, returned, searchable and passed to the handler", async () => {
  const metadata = { order: "order-1042", from: "the shop" };

  const { id } = await mesh.http.submit({ type: "metadata-outside", metadata });

  expect(await mesh.http.waitUntilFinished(id)).toMatchObject({ metadata, result: metadata });
  const found = await mesh.http.expectOk("GET", "/tasks?q=order-1042");
  expect(found).toMatchObject({ tasks: [{ id }] });
  for (const [invalid, field] of [
    [{ order: 1 }, "metadata.order"],
    [{ "an order": "1" }, "metadata.an order"],
    [Object.fromEntries(Array.from({ length: 17 }, (_, at) => [`n${at}`, "x"])), "metadata"],
  ] as const) {
    const body = { type: "process", metadata: invalid };
    const response = await mesh.http.call<ProblemView>("POST", "/tasks", body);
    expect(response).toMatchObject({ status: 422, body: { code: "invalid_field", field } });
  }
});
