// Tests that a repeated mutating call has no further effect and returns the first response, even after a leader
// change, on a real mesh.
import { randomUUID } from "node:crypto";
import { type ServiceError, status } from "@grpc/grpc-js";
import { afterAll, beforeAll, expect, test } from "vitest";
import type { ProblemView, TaskView } from "../../support/mesh-http.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";

let mesh: TestMesh;
beforeAll(async () => {
  mesh = await startMesh();
});
afterAll(() => mesh.close(), 60_000);

const send = (method: string, path: string, key: string, body?: unknown) =>
  mesh.http.call<TaskView & ProblemView & { readonly ids: string[] }>(method, path, body, {
    "idempotency-key": key,
  });

/** Makes a gRPC call and returns its response. */
function callUnary<Request, Response>(
  call: (
    request: Request,
    done: (error: ServiceError | null, response: Response) => void,
  ) => unknown,
  request: Request,
): Promise<Response> {
  return new Promise((resolve, reject) => {
    call(request, (error, response) => {
      if (error === null) resolve(response);
      else reject(error);
    });
  });
}

const createDeadTask = async (): Promise<string> => {
  const task = { type: "fail", data: { times: 9 }, maxAttempts: 1 };
  const { id } = await mesh.http.submit(task);
  expect((await mesh.http.waitUntilFinished(id)).status).toBe("dead");
  return id;
};

async function changeLeader(): Promise<void> {
  const [to] = await mesh.followers();
  await mesh.http.expectOk("POST", "/cluster/transfer", { to });
}

test("a retry repeated with the same key runs the task once, even after a leader change", async () => {
  const id = await createDeadTask();
  const first = await send("POST", `/tasks/${id}/retry`, "retry-once");
  const finished = await mesh.http.waitUntilFinished(id);

  await changeLeader();
  const repeated = await send("POST", `/tasks/${id}/retry`, "retry-once");

  expect([first.status, repeated.status]).toEqual([200, 200]);
  expect(repeated.body).toEqual(first.body);
  expect((await mesh.http.task(id)).history).toEqual(finished.history);
});

test("a rejection is also repeated: retrying a completed task returns the same 409", async () => {
  const { id } = await mesh.http.submit({ type: "process", data: "x" });
  await mesh.http.waitUntilFinished(id);

  const first = await send("POST", `/tasks/${id}/retry`, "refused-once");
  await changeLeader();
  const repeated = await send("POST", `/tasks/${id}/retry`, "refused-once");

  expect([first.status, repeated.status]).toEqual([409, 409]);
  expect(repeated.body.detail).toBe(first.body.detail);
});

test("calls without a key are not deduplicated", async () => {
  const { id } = await mesh.http.submit({ type: "process", data: "x", delayMs: 600_000 });

  expect((await mesh.http.call("DELETE", `/tasks/${id}`)).status).toBe(200);
  expect((await mesh.http.call("DELETE", `/tasks/${id}`)).status).toBe(409);
});

test("a duplicate forwarded late by an old leader has no effect", async () => {
  const { id } = await mesh.http.submit({ type: "process", data: "x", delayMs: 600_000 });
  const operation = { id: randomUUID(), expiresAtMs: Date.now() + 60_000, fingerprint: "" };
  const leader = await mesh.leader();
  const { tasks } = mesh.at(leader);
  const cancelTask = () => callUnary(tasks.cancelTask.bind(tasks), { id, operation });
  await cancelTask();
  await changeLeader();
  const retried = await mesh.http.expectOk<TaskView>("POST", `/tasks/${id}/retry`);
  expect(retried.status).toBe("scheduled");
  await mesh.http.expectOk("PATCH", `/tasks/${id}`, { delayMs: 0 });
  await mesh.http.waitUntilFinished(id);

  await cancelTask();

  expect((await mesh.http.task(id)).status).toBe("completed");
});

test("a different body with the same key is rejected", async () => {
  const first = await send("PUT", "/queues/keyed", "one-body", { concurrency: 3 });
  const same = await send("PUT", "/queues/keyed", "one-body", { concurrency: 3 });
  const other = await send("PUT", "/queues/keyed", "one-body", { concurrency: 4 });

  expect([first.status, same.status, other.status]).toEqual([200, 200, 422]);
  expect(other.body.code).toBe("key_reused");
});

test("an operation ID reused for a different gRPC request is rejected", async () => {
  const delayedTask = { type: "process", delayMs: 600_000 };
  const [first, other] = await Promise.all([
    mesh.http.submit(delayedTask),
    mesh.http.submit(delayedTask),
  ]);
  const operation = { id: randomUUID(), expiresAtMs: Date.now() + 60_000, fingerprint: "" };
  const [follower = ""] = await mesh.followers();
  const calls = (node: string) => {
    const { tasks, queues } = mesh.at(node);
    return {
      cancel: (id: string) => callUnary(tasks.cancelTask.bind(tasks), { id, operation }),
      retry: (id: string) => callUnary(tasks.retryTask.bind(tasks), { id, operation }),
      pause: (name: string) => callUnary(queues.pauseQueue.bind(queues), { name, operation }),
    };
  };
  await calls(follower).cancel(first.id);

  for (const { cancel, retry, pause } of [calls(follower), calls(await mesh.leader())]) {
    await expect(cancel(first.id)).resolves.toMatchObject({ task: { id: first.id } });
    for (const reused of [() => cancel(other.id), () => retry(first.id), () => pause("other")]) {
      await expect(reused()).rejects.toMatchObject({
        code: status.INVALID_ARGUMENT,
        details: expect.stringContaining("use another") as unknown,
      });
    }
  }
  expect((await mesh.http.task(first.id)).status).toBe("cancelled");
  expect((await mesh.http.task(other.id)).status).toBe("scheduled");
});

test("a repeated pause does not undo a later resume", async () => {
  const first = await send("POST", "/queues/held/pause", "pause-once");
  await mesh.http.expectOk("POST", "/queues/held/resume");

  const repeated = await send("POST", "/queues/held/pause", "pause-once");

  expect(repeated.body).toMatchObject({ name: "held", paused: true });
  expect(first.body).toMatchObject({ name: "held", paused: true });
  expect(await mesh.http.expectOk("GET", "/queues/held")).toMatchObject({ paused: false });
});

test("a repeated retry or drop of dead letters applies once", async () => {
  const id = await createDeadTask();
  const first = await send("POST", "/dead-letters/retry", "letters-once", { ids: [id] });
  await mesh.http.waitUntilFinished(id);
  const repeated = await send("POST", "/dead-letters/retry", "letters-once", { ids: [id] });

  expect(first.body.ids).toEqual([id]);
  expect(repeated.body).toEqual(first.body);
  expect((await mesh.http.task(id)).status).toBe("dead");

  const dropped = await send("DELETE", "/dead-letters", "drop-once", { ids: [id] });
  const droppedAgain = await send("DELETE", "/dead-letters", "drop-once", { ids: [id] });
  expect(dropped.body.ids).toEqual([id]);
  expect(droppedAgain.body).toEqual(dropped.body);
});

test("a repeated schedule put or delete applies once and returns the first response", async () => {
  const body = { cron: "0 0 1 1 *", task: { type: "process" } };
  const put = await send("PUT", "/schedules/yearly", "put-once", body);
  const putAgain = await send("PUT", "/schedules/yearly", "put-once", body);
  const deleted = await send("DELETE", "/schedules/yearly", "delete-once");
  const deletedAgain = await send("DELETE", "/schedules/yearly", "delete-once");

  expect([put.status, putAgain.status]).toEqual([201, 201]);
  expect([deleted.status, deletedAgain.status]).toEqual([200, 200]);
  expect(deletedAgain.body).toEqual(deleted.body);
});

test("a repeated leadership transfer applies once", async () => {
  const [to = ""] = await mesh.followers();
  const first = await send("POST", "/cluster/transfer", "transfer-once", { to });
  const repeated = await send("POST", "/cluster/transfer", "transfer-once", { to });

  expect([first.status, repeated.status]).toEqual([200, 200]);
  expect(repeated.body).toMatchObject({ leader: { id: to } });
  expect(await mesh.leader()).toBe(to);
});
