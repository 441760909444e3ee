// Tests the task lifecycle on a real three-node mesh, from submission at any node to each final state.
import { ulid } from "ulid";
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import type { ProblemView, SubmittedView, TaskView } from "../../support/mesh-http.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { waitFor } from "../../support/wait-for.js";

let mesh: TestMesh;
beforeAll(async () => {
  mesh = await startMesh();
});
afterAll(() => mesh.close(), 60_000);

/** Starts a task whose handler runs until it is aborted. */
async function startLongTask(fields: Readonly<Record<string, unknown>> = {}): Promise<TaskView> {
  const { id } = await mesh.http.submit({ type: "hold", data: { ms: 60_000 }, ...fields });
  await waitFor("the handler has started", () => mesh.journal.of(id, "started").length > 0);
  return waitFor("the task is reported as running", async () => {
    const task = await mesh.http.task(id);
    return task.status === "running" && task;
  });
}

describe("a submission", () => {
  test("may be sent to any node: a follower forwards it to the leader", async () => {
    const follower = await mesh.follower();

    const { task, created } = await mesh.submitAt(follower, { type: "process", data: '"hi"' });

    expect(created).toBe(true);
    expect(await mesh.http.waitUntilFinished(task?.id ?? "")).toMatchObject({
      status: "completed",
    });
  });

  test("sent to several nodes with the same id creates one task", async () => {
    const id = ulid();
    const request = { type: "note", id, queue: "twice" };

    const responses = await Promise.all(["n1", "n2", "n3"].map((at) => mesh.submitAt(at, request)));

    expect(responses.filter(({ created }) => created)).toHaveLength(1);
    expect(responses.map(({ task }) => task?.id)).toEqual([id, id, id]);
    await mesh.http.waitUntilFinished(id);
    expect(await mesh.http.tasksOf("twice")).toHaveLength(1);
    expect(mesh.journal.of(id, "started")).toHaveLength(1);
  });

  test("with a repeated idempotency key returns the same task with status 200", async () => {
    const task = { type: "note", queue: "keyed", idempotencyKey: "order-17" };

    const first = await mesh.http.call<SubmittedView>("POST", "/tasks", task);
    const second = await mesh.http.call<SubmittedView>("POST", "/tasks", task);
    const third = await mesh.http.call<SubmittedView>(
      ...(["POST", "/tasks", { type: "note", queue: "keyed" }] as const),
      { "idempotency-key": "order-17" },
    );

    expect([first.status, second.status, third.status]).toEqual([201, 200, 200]);
    expect([second.body.id, third.body.id]).toEqual([first.body.id, first.body.id]);
    // A duplicate's receipt guarantees at least as much as the first one.
    const receipts = [first, second, third].map(({ body }) => body.durability.index);
    expect(receipts[0]).toBeGreaterThan(0);
    expect(Math.min(...receipts)).toBe(receipts[0]);
    expect(await mesh.http.tasksOf("keyed")).toHaveLength(1);
  });

  test.each([
    ["malformed JSON", "/tasks", "{", 400, "malformed_json"],
    ["an unknown field", "/tasks", { type: "process", colour: "red" }, 422, "invalid_field"],
    ["a priority out of range", "/tasks", { type: "process", priority: 99 }, 422, "invalid_field"],
    ["no type", "/tasks", { data: 1 }, 422, "invalid_field"],
    ["a type that no node handles", "/tasks", { type: "absent" }, 422, "unknown_type"],
    [
      "a body over the limit",
      "/tasks",
      { type: "process", data: "x".repeat(1_100_000) },
      413,
      "body_too_large",
    ],
    [
      "a batch over the limit",
      "/tasks/batch",
      Array.from({ length: 10_001 }, () => ({ type: "process" })),
      422,
      "too_many_items",
    ],
  ])("with %s is rejected and stores nothing", async (_name, path, body, status, code) => {
    const before = await waitFor("no task is pending or running", async () => {
      const counts = await mesh.http.counts();
      return counts.pending + counts.running === 0 && counts;
    });

    const response = await mesh.http.call<ProblemView>("POST", path, body);

    expect(response.status).toBe(status);
    expect(response.body).toMatchObject({ status, code });
    expect(response.headers.get("content-type")).toContain("application/problem+json");
    expect(await mesh.http.counts()).toEqual(before);
  });

  test("that was never made returns 404 when read", async () => {
    const response = await mesh.http.call<ProblemView>("GET", `/tasks/${ulid()}`);

    expect(response).toMatchObject({ status: 404, body: { code: "not_found" } });
  });
});

describe("a cancellation", () => {
  test("of a pending task prevents it from running", async () => {
    const { id } = await mesh.http.submit({ type: "note", requires: ["no-such-label"] });

    const { status } = await mesh.http.expectOk<TaskView>("DELETE", `/tasks/${id}`);

    expect(status).toBe("cancelled");
    const repeated = await mesh.http.call<ProblemView>("DELETE", `/tasks/${id}`);
    expect(repeated).toMatchObject({ status: 409, body: { code: "already_ended" } });
    expect(mesh.journal.of(id)).toEqual([]);
  });

  test("of a running task aborts the signal of its handler", async () => {
    const { id, workerId } = await startLongTask();

    await mesh.http.expectOk("DELETE", `/tasks/${id}`);

    const aborted = await waitFor(
      "the handler has been aborted",
      () => mesh.journal.of(id, "aborted")[0],
    );
    expect(aborted.reason).toBe("cancelled");
    const task = await mesh.http.waitUntilFinished(id);
    expect(task).toMatchObject({ status: "cancelled", workerId });
    expect(task.history.map(({ outcome }) => outcome)).toEqual(["cancelled"]);
  });
});

describe("an attempt that fails", () => {
  const backoff = { type: "fixed", delayMs: 200, jitter: 0 } as const;

  test("is retried after its backoff until it succeeds", async () => {
    const { id } = await mesh.http.submit({ type: "fail", data: { times: 2 }, backoff });

    const task = await mesh.http.waitUntilFinished(id);

    expect(task).toMatchObject({ status: "completed", attempts: 3 });
    expect(task.history.map(({ outcome }) => outcome)).toEqual(["failed", "failed", "completed"]);
    const [first, second, third] = task.history;
    for (const [previous, next] of [
      [first, second],
      [second, third],
    ]) {
      const waitedMs = Date.parse(next?.startedAt ?? "") - Date.parse(previous?.finishedAt ?? "");
      expect(waitedMs).toBeGreaterThanOrEqual(backoff.delayMs);
    }
  });

  test("with no attempts left makes the task dead, and a manual retry runs it again", async () => {
    const submission = { type: "fail", data: { times: 9 }, maxAttempts: 2, backoff };
    const { id } = await mesh.http.submit({ ...submission, backoff: { ...backoff, delayMs: 1 } });

    const dead = await mesh.http.waitUntilFinished(id);
    expect(dead).toMatchObject({ status: "dead", attempts: 2, error: { name: "Error" } });

    await mesh.http.expectOk("POST", `/tasks/${id}/retry`);
    const repeated = await mesh.http.waitUntilFinished(id);
    expect(repeated).toMatchObject({ status: "dead", attempts: 2 });
    expect(repeated.fence).toBeGreaterThan(dead.fence ?? 0);
  });

  test("by exceeding its timeout is aborted and recorded as timed out", async () => {
    const { id } = await startLongTask({ timeoutMs: 300, maxAttempts: 1 });

    const task = await mesh.http.waitUntilFinished(id);

    expect(task.status).toBe("dead");
    expect(task.history.map(({ outcome }) => outcome)).toEqual(["timed_out"]);
    expect(mesh.journal.of(id, "aborted")).toMatchObject([{ reason: "timed-out" }]);
  });
});

describe("a delayed task", () => {
  test("stays scheduled and does not start before it is due", async () => {
    const submitted = await mesh.http.submit({ type: "note", delayMs: 1_000 });
    expect(submitted.status).toBe("scheduled");

    const task = await mesh.http.waitUntilFinished(submitted.id);

    expect(task.status).toBe("completed");
    const waitedMs = Date.parse(task.startedAt ?? "") - Date.parse(task.createdAt);
    expect(waitedMs).toBeGreaterThanOrEqual(1_000);
  });
});

describe("many clients that wait for a task", () => {
  test("all get a response when it finishes, with no leak warning from the gateway", async () => {
    const warnings: string[] = [];
    const onWarning = ({ message }: Error): void => void warnings.push(message);
    process.on("warning", onWarning);
    const { id } = await mesh.http.submit({ type: "process", delayMs: 500 });

    const responses = await Promise.all(
      Array.from({ length: 40 }, () => mesh.http.waitUntilFinished(id)),
    );

    process.off("warning", onWarning);
    expect(responses.filter(({ status }) => status !== "completed")).toEqual([]);
    expect(warnings).toEqual([]);
  });
});

describe("a node that stops", () => {
  test.each(["a follower", "the leader"])(
    "hands back its running tasks if it is %s",
    async (which) => {
      const leader = await mesh.leader();
      const tasks = await Promise.all(Array.from({ length: 12 }, () => startLongTask()));
      const stopped = which === "the leader" ? leader : await mesh.follower();
      const nodeTasks = tasks.filter(({ workerId }) => workerId === stopped);
      expect(nodeTasks.length).toBeGreaterThan(0);

      await mesh.stopNode(stopped);

      for (const { id } of nodeTasks) {
        const task = await waitFor("the task is running on another node", async () => {
          const current = await mesh.http.task(id);
          return current.status === "running" && current.workerId !== stopped && current;
        });
        expect(task.history.map(({ outcome }) => outcome)).toEqual(["handed_back"]);
        // On a busy machine, the lease may have expired just before.
        const [aborted] = mesh.journal.of(id, "aborted");
        expect(["stopping", "lease-lost"]).toContain(aborted?.reason);
      }
      for (const { id } of tasks) await mesh.http.expectOk("DELETE", `/tasks/${id}`);
      await mesh.startNode(stopped);
      await mesh.ready(3);
    },
  );
});
