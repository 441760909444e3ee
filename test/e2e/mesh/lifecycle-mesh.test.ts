// Deadlines, unique keys and dependencies on a mesh of three real nodes.
import { writeFileSync } from "node:fs";
import path from "node:path";
import { ulid } from "ulid";
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import {
  SubmitTaskRequest,
  type SubmitTasksResponse,
} from "../../../src/gen/mesh/v1/task_service.js";
import type { BatchView, ProblemView, TaskView } from "../../support/mesh-http.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { waitFor } from "../../support/wait-for.js";

let mesh: TestMesh;
beforeAll(async () => {
  mesh = await startMesh();
});
afterAll(() => mesh.close(), 60_000);

const submit = (fields: Readonly<Record<string, unknown>>) =>
  mesh.http.submit({ type: "note", ...fields });
const post = (fields: Readonly<Record<string, unknown>>) =>
  mesh.http.call<TaskView & ProblemView>("POST", "/tasks", { type: "note", ...fields });
const startCount = (id: string) => mesh.journal.of(id, "started").length;
const startLongTask = async (fields: Readonly<Record<string, unknown>> = {}): Promise<TaskView> => {
  const task = await submit({ type: "hold", data: { ms: 60_000 }, ...fields });
  await waitFor("the task has started", () => startCount(task.id) > 0);
  return task;
};
const cancel = (id: string) => mesh.http.expectOk<TaskView>("DELETE", `/tasks/${id}`);

describe("a deadline", () => {
  test("aborts a running handler and makes the task dead despite remaining attempts", async () => {
    const { id, deadlineAt, createdAt } = await startLongTask({ deadlineMs: 3_000 });

    const task = await mesh.http.waitUntilFinished(id);

    expect(Date.parse(deadlineAt ?? "") - Date.parse(createdAt)).toBe(3_000);
    expect(task).toMatchObject({
      status: "dead",
      error: { name: "DeadlineExceeded", message: "deadline exceeded" },
      history: [{ outcome: "timed_out" }],
    });
    await waitFor(
      "the handler has been aborted",
      () => mesh.journal.of(id, "aborted").length === 1,
    );
    expect(mesh.journal.of(id, "aborted")).toMatchObject([{ reason: "deadline-exceeded" }]);
    const page = await mesh.http.expectOk<{ deadLetters: unknown[] }>(
      "GET",
      "/dead-letters?type=hold&limit=1",
    );
    expect(page.deadLetters).toMatchObject([{ id, reason: "deadline_exceeded" }]);
  });

  test("applies while a task waits for a retry, its start time, a worker or dependencies", async () => {
    const first = await startLongTask();
    const waiting = [
      { type: "hold", data: { ms: 1, failures: 9 }, backoff: { type: "fixed", delayMs: 60_000 } },
      { delayMs: 300, deadlineMs: 20_000 },
      { requires: ["a label that no node has"] },
      { after: [first.id] },
    ];
    const tasks = await Promise.all(waiting.map((each) => submit({ deadlineMs: 600, ...each })));

    const finished = await Promise.all(tasks.map(({ id }) => mesh.http.waitUntilFinished(id)));

    expect(finished.map(({ status }) => status)).toEqual(["dead", "completed", "dead", "dead"]);
    expect(startCount(tasks[2]?.id ?? "") + startCount(tasks[3]?.id ?? "")).toBe(0);
    await cancel(first.id);
  });

  test("survives a leader change", async () => {
    const { id } = await startLongTask({ deadlineMs: 2_500 });
    const leader = await mesh.leader();

    await mesh.http.expectOk("POST", "/cluster/transfer", {});
    await waitFor("another node is the leader", async () => (await mesh.leader()) !== leader);

    expect(await mesh.http.waitUntilFinished(id)).toMatchObject({ status: "dead" });
  });

  test("is cleared by a manual retry", async () => {
    const { id } = await submit({ requires: ["nobody"], deadlineMs: 100 });
    await mesh.http.waitUntilFinished(id);

    const retried = await mesh.http.expectOk<TaskView>("POST", `/tasks/${id}/retry`);

    expect(retried).toMatchObject({ status: "pending", deadlineAt: null, error: null });
    await cancel(id);
  });
});

describe("a unique key", () => {
  test("is held until the task finishes, and duplicates return the first task with 200", async () => {
    const key = { uniqueKey: "report", keyScope: "mesh" };
    const first = await startLongTask(key);

    const [second, third] = [await post(key), await post({ ...key, queue: "other" })];

    expect([second.status, third.status]).toEqual([200, 200]);
    expect([second.body.id, third.body.id]).toEqual([first.id, first.id]);
    await cancel(first.id);
    const next = await post(key);
    expect(next.status).toBe(201);
    expect(next.body.id).not.toBe(first.id);
    expect(await mesh.http.waitUntilFinished(next.body.id)).toMatchObject({ status: "completed" });
  });

  test("admits only one of many concurrent submissions to any node", async () => {
    const request = { type: "hold", data: '{"ms":60000}', queue: "at-once", uniqueKey: "at once" };
    const nodes = ["n1", "n2", "n3", "n1", "n2", "n3"];

    const responses = await Promise.all(nodes.map((at) => mesh.submitAt(at, request)));
    const batch = await mesh.http.expectOk<BatchView>(
      "POST",
      "/tasks/batch",
      [1, 2, 3].map(() => ({ type: "hold", queue: "at-once", uniqueKey: "at once" })),
    );

    const ids = new Set(responses.map(({ task }) => task?.id));
    for (const { task } of batch.results) ids.add(task?.id);
    expect(ids.size).toBe(1);
    expect(responses.filter(({ created }) => created)).toHaveLength(1);
    expect(await mesh.http.tasksOf("at-once")).toHaveLength(1);
    const [id = ""] = ids;
    await waitFor("the task has started", () => startCount(id) === 1);
    await cancel(id);
  });

  test("reports one creation for a batch that repeats it", async () => {
    const fields = { type: "note", queue: "repeated", uniqueKey: "repeated", delayMs: 60_000 };
    const item = { ...SubmitTaskRequest.decode(new Uint8Array()), ...fields };

    const { results } = await new Promise<SubmitTasksResponse>((resolve, reject) => {
      mesh
        .at("n1")
        .tasks.submitTasks({ items: [item, item], resend: false }, (error, response) =>
          error ? reject(error) : resolve(response),
        );
    });

    expect(results).toMatchObject(
      [true, false].map((created) => ({ outcome: { value: { created } } })),
    );
  });

  test("blocks a retry while another task holds it", async () => {
    const key = { uniqueKey: "again", keyScope: "mesh" };
    const first = await startLongTask(key);
    await cancel(first.id);
    const second = await startLongTask(key);

    const rejected = await mesh.http.call<ProblemView>("POST", `/tasks/${first.id}/retry`);

    expect(rejected).toMatchObject({
      status: 409,
      body: { code: "not_retryable", field: "uniqueKey" },
    });
    await cancel(second.id);
    await mesh.http.expectOk("POST", `/tasks/${first.id}/retry`);
    expect((await post(key)).body.id).toBe(first.id);
    await cancel(first.id);
  });
});

describe("a task with dependencies", () => {
  test("is scheduled until all of them have finished, and then runs", async () => {
    const [a, b] = [await startLongTask(), await submit({ delayMs: 100 })];

    const { id, status } = await submit({ after: [a.id, b.id] });

    await mesh.http.waitUntilFinished(b.id);
    await waitFor("the task waits for only one dependency", async () => {
      const { waitsFor } = await mesh.http.task(id);
      return waitsFor.length === 1 && waitsFor[0] === a.id;
    });
    expect([status, (await mesh.http.task(id)).status, startCount(id)]).toEqual([
      "scheduled",
      "scheduled",
      0,
    ]);
    await cancel(a.id);
    expect(await mesh.http.waitUntilFinished(id)).toMatchObject({ status: "cancelled" });
    const retried = await submit({ after: [a.id], onDependencyFailure: "run" });
    expect(await mesh.http.waitUntilFinished(retried.id)).toMatchObject({
      status: "completed",
      waitsFor: [],
    });
  });

  test("runs immediately if they have already completed, or at its own start time if later", async () => {
    const { id: completedId } = await submit({});
    await mesh.http.waitUntilFinished(completedId);

    const [now, later] = [
      await submit({ after: [completedId] }),
      await submit({ after: [completedId], delayMs: 400 }),
    ];

    const finished = await Promise.all(
      [now, later].map(({ id }) => mesh.http.waitUntilFinished(id)),
    );
    expect(finished.map(({ status }) => status)).toEqual(["completed", "completed"]);
    const waitedMs = Date.parse(finished[1]?.startedAt ?? "") - Date.parse(later.createdAt);
    expect(waitedMs).toBeGreaterThanOrEqual(400);
  });

  test("is cancelled with its dependents if one fails, unless its policy is run", async () => {
    const root = await startLongTask();
    const dependent = await submit({ after: [root.id] });
    const transitive = await submit({ after: [dependent.id] });
    const runsAnyway = await submit({ after: [dependent.id], onDependencyFailure: "run" });

    await cancel(root.id);

    const finished = await Promise.all(
      [dependent, transitive, runsAnyway].map(({ id }) => mesh.http.waitUntilFinished(id)),
    );
    expect(finished.map(({ status }) => status)).toEqual(["cancelled", "cancelled", "completed"]);
    expect(finished[1]?.error).toEqual({
      name: "DependencyFailed",
      message: `the task ${dependent.id}, which it waited for, did not complete`,
    });
    expect(startCount(dependent.id) + startCount(transitive.id)).toBe(0);
  });

  test("can be one of thousands of dependents, which are released a limited number per entry", async () => {
    const root = await startLongTask();
    const items = Array.from({ length: 1_500 }, (_, at) => ({
      // The key makes it safe to resend the batch if a busy machine times out.
      idempotencyKey: `fan-${at}`,
      type: "note",
      queue: "fan",
      after: [root.id],
      onDependencyFailure: "run",
    }));
    await waitFor("the batch is accepted", () => mesh.http.expectOk("POST", "/tasks/batch", items));

    await cancel(root.id);

    await waitFor("all dependents have completed", async () => {
      return (await mesh.http.tasksOf("fan", "completed")).length === items.length;
    });
  });
});

describe("progress", () => {
  test("is shown as the handler reports it, and resets with each attempt", async () => {
    const percents = [10, 42];
    const { id } = await submit({ type: "progressing", data: { percents }, maxAttempts: 2 });
    const progress = async () => (await mesh.http.task(id)).progress;

    for (const attempt of [1, 2]) {
      const permit = (action: number | "fail") =>
        writeFileSync(path.join(mesh.journal.folder, `${id}.${attempt}.${action}`), "");
      await waitFor(`attempt ${attempt} has started`, () => startCount(id) === attempt);
      expect(await progress()).toBeNull();
      for (const percent of percents) {
        permit(percent);
        await waitFor(`the progress is ${percent}`, async () => (await progress()) === percent);
      }
      permit("fail");
    }

    const finished = await mesh.http.waitUntilFinished(id);
    expect(finished).toMatchObject({ status: "dead", attempts: 2, progress: 42 });
  });
});

describe("a submission is rejected with 422", () => {
  test.each([
    ["an unknown task in after", { after: [ulid()] }, "after"],
    ["an invalid ID in after", { after: ["x"] }, "after.0"],
    ["too many IDs in after", { after: Array<string>(10_001).fill(ulid()) }, "after"],
    ["a policy without after", { onDependencyFailure: "run" }, "onDependencyFailure"],
    ["an unknown policy", { after: [ulid()], onDependencyFailure: "hope" }, "onDependencyFailure"],
    [
      "a deadline that is not after its start time",
      { delayMs: 500, deadlineMs: 500 },
      "deadlineMs",
    ],
    ["a deadline of zero", { deadlineMs: 0 }, "deadlineMs"],
    ["a long unique key", { uniqueKey: "k".repeat(257) }, "uniqueKey"],
  ])("if it has %s, naming the field", async (_, fields, field) => {
    const { status, body } = await post(fields);

    expect({ status, code: body.code, field: body.field }).toEqual({
      status: 422,
      code: "invalid_field",
      field,
    });
  });
});
