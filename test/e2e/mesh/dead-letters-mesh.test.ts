// Tests listing, retrying and dropping dead letters, and retention of finished tasks, on a real mesh.
import { ulid } from "ulid";
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import type { ProblemView, TaskView } from "../../support/mesh-http.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { waitFor } from "../../support/wait-for.js";

interface DeadLetterPage {
  readonly deadLetters: readonly (TaskView & { readonly reason: string })[];
  readonly nextCursor: string | null;
}
interface BulkResult {
  readonly retried?: number;
  readonly dropped?: number;
  readonly ids: readonly string[];
  readonly more: boolean;
  readonly nextCursor: string | null;
}

let mesh: TestMesh;
beforeAll(async () => {
  mesh = await startMesh({
    retention: { completed: { maxCount: 5 }, cancelled: { maxAgeMs: 500 } },
  });
});
afterAll(() => mesh.close(), 60_000);

/** Creates `count` tasks in a queue that fail with a non-retryable error. */
async function createDeadTasks(queue: string, count: number): Promise<readonly string[]> {
  const invalidTask = { type: "sleep", data: "no number", queue };
  const tasks = await Promise.all(
    Array.from({ length: count }, () => mesh.http.submit(invalidTask)),
  );
  for (const { id } of tasks) expect((await mesh.http.waitUntilFinished(id)).status).toBe("dead");
  return tasks.map(({ id }) => id);
}
const listDeadLetters = (query: string) =>
  mesh.http.expectOk<DeadLetterPage>("GET", `/dead-letters?${query}`);

describe("dead letters", () => {
  test("are listed with reason and history, by type and queue, page by page", async () => {
    const ids = await createDeadTasks("listed", 3);
    const exhausted = await mesh.http.submit({
      type: "fail",
      data: { times: 9 },
      queue: "spent",
      maxAttempts: 1,
    });
    await mesh.http.waitUntilFinished(exhausted.id);

    const first = await listDeadLetters("queue=listed&type=sleep&limit=2");
    const second = await listDeadLetters(`queue=listed&limit=2&cursor=${first.nextCursor ?? ""}`);

    const found = [...first.deadLetters, ...second.deadLetters];
    expect(found.map(({ id }) => id).sort()).toEqual([...ids].sort());
    expect(found[0]).toMatchObject({
      reason: "not_retryable",
      error: { name: "NonRetryableError" },
      history: expect.arrayContaining([expect.objectContaining({ outcome: "failed" })]) as unknown,
    });
    const { deadLetters } = await listDeadLetters("queue=spent");
    expect(deadLetters).toMatchObject([{ id: exhausted.id, reason: "attempts_exhausted" }]);
  });

  test("are retried by ID, and tasks that are not dead are skipped", async () => {
    const ids = await createDeadTasks("again", 2);
    const done = await mesh.http.submit({ type: "process" });
    await mesh.http.waitUntilFinished(done.id);

    const request = { ids: [...ids, done.id, ulid()] };
    const result = await mesh.http.expectOk<BulkResult>("POST", "/dead-letters/retry", request);

    expect({ ...result, ids: [...result.ids].sort() }).toEqual({
      retried: 2,
      ids: [...ids].sort(),
      more: false,
      nextCursor: null,
    });
    for (const id of ids) {
      const task = await mesh.http.waitUntilFinished(id);
      // On a busy machine, the history may also contain an expired lease.
      const failed = task.history.filter(({ outcome }) => outcome === "failed");
      expect(failed).toHaveLength(2);
    }
  });

  test("are paged with a cursor that moves past skipped tasks and does not revisit those that failed again", async () => {
    const ids = await createDeadTasks("paged", 2);
    const keyed = { type: "sleep", data: "no number", queue: "paged", uniqueKey: "taken" };
    await mesh.http.waitUntilFinished((await mesh.http.submit(keyed)).id);
    await mesh.http.submit({ ...keyed, delayMs: 3_600_000 });

    const pages: (readonly string[])[] = [];
    let cursor: string | null = null;
    do {
      const body = { queue: "paged", limit: 1, cursor };
      const page: BulkResult = await mesh.http.expectOk<BulkResult>(
        "POST",
        "/dead-letters/retry",
        body,
      );
      for (const id of page.ids) await mesh.http.waitUntilFinished(id);
      pages.push(page.ids);
      cursor = page.nextCursor;
    } while (cursor !== null);

    expect(pages[0]).toEqual([]);
    expect(pages.flat().sort()).toEqual([...ids].sort());
  });

  test("are dropped by filter up to a limit per call, and then return 404", async () => {
    const ids = await createDeadTasks("dropped", 3);

    const first = await mesh.http.expectOk<BulkResult>(
      "DELETE",
      "/dead-letters?queue=dropped&limit=2",
    );
    const second = await mesh.http.expectOk<BulkResult>("DELETE", "/dead-letters", {
      queue: "dropped",
    });

    expect(first).toMatchObject({ dropped: 2, more: true });
    expect(second).toMatchObject({ dropped: 1, more: false });
    expect([...first.ids, ...second.ids].sort()).toEqual([...ids].sort());
    for (const id of ids) {
      expect((await mesh.http.call("GET", `/tasks/${id}`)).status).toBe(404);
    }
    expect((await listDeadLetters("queue=dropped")).deadLetters).toEqual([]);
  });

  test.each([
    ["POST", "/dead-letters/retry", {}],
    ["DELETE", "/dead-letters", undefined],
    ["POST", "/dead-letters/retry", { ids: [ulid()], queue: "mail" }],
    ["POST", "/dead-letters/retry", { limit: 1_001 }],
    ["POST", "/dead-letters/retry", { status: "dead" }],
  ])("%s %s with %j is rejected instead of guessing a selection", async (method, path, body) => {
    const response = await mesh.http.call<ProblemView>(method, path, body);

    expect(response).toMatchObject({ status: 422, body: { code: "invalid_field" } });
  });
});

describe("a finished task", () => {
  test("is retained up to a count limit, and the oldest is removed first", async () => {
    const ids: string[] = [];
    for (let i = 0; i < 12; i += 1) {
      const { id } = await mesh.http.submit({ type: "process", queue: "counted" });
      await mesh.http.waitUntilFinished(id);
      ids.push(id);
    }

    await waitFor(
      "only five completed tasks remain",
      async () => (await mesh.http.counts()).completed === 5,
    );

    const remaining = await mesh.http.tasksOf("counted");
    expect(remaining.map(({ id }) => id)).toEqual(ids.slice(-5).reverse());
    expect((await mesh.http.call("GET", `/tasks/${ids[0] ?? ""}`)).status).toBe(404);
  });

  test("is retained for a limited time, and its idempotency key outlives it", async () => {
    const task = { type: "process", delayMs: 60_000, idempotencyKey: "once" };
    const { id } = await mesh.http.submit(task);
    await mesh.http.expectOk("DELETE", `/tasks/${id}`);

    await waitFor("the task has been removed", async () => {
      return (await mesh.http.call("GET", `/tasks/${id}`)).status === 404;
    });

    const resubmitted = await mesh.http.call<ProblemView>("POST", "/tasks", task);
    expect(resubmitted).toMatchObject({
      status: 410,
      body: { code: "gone", field: "idempotencyKey" },
    });
  });
});
