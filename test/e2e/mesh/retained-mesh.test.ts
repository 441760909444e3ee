// Checks that a missing task's error, an empty search and `why` report how far back the records really reach.
import { Queue, Worker } from "bullmq";
import { afterAll, beforeAll, expect, onTestFinished, test, vi } from "vitest";
import { connect } from "taskmesh/client";
import { taskNotFound } from "../../../src/contract/errors.js";
import { NO_TASK_ID } from "../../../src/contract/presentation.js";
import type { TaskPage } from "../../../src/contract/resources/responses.js";
import type { WhyJson } from "../../../src/contract/resources/why.js";
import { taskmeshBackend } from "../../../src/sdk/bullmq/index.js";
import { withTokenHeader } from "../../../src/security/access/token-header.js";
import { MeshHttp, type ProblemView, type TaskView } from "../../support/mesh-http.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { TestTokens } from "../../support/tokens.js";

const MAX_AGE_MS = 604_800_000;
const MAX_COUNT = 400;
const POLL = { timeout: 30_000, interval: 100 };

let tokens: TestTokens;
let mesh: TestMesh;
let mailToken: string;
let first: TaskView;

beforeAll(async () => {
  tokens = new TestTokens();
  mailToken = tokens.add("mail", "operate:mail");
  const completed = { maxAgeMs: MAX_AGE_MS, maxCount: MAX_COUNT, maxBytes: 1_000_000 };
  mesh = await startMesh({ tokens, retention: { completed } });
  first = await complete("billing");
  // The message names a queue only if the age of its records differs in whole seconds.
  await vi.waitUntil(() => Date.now() - Date.parse(String(first.finishedAt)) > 1_000, POLL);
}, 60_000);
afterAll(async () => {
  await mesh.close();
  tokens.remove();
});

async function complete(queue: string, options: object = {}): Promise<TaskView> {
  const { id } = await mesh.http.submit({ type: "process", queue, ...options });
  return mesh.http.waitUntilFinished(id);
}

async function completeMany(queue: string, count: number, data = ""): Promise<void> {
  const batch = Array.from({ length: count }, () => ({ type: "process", queue, data }));
  const path = "/tasks/batch?atomic=true";
  const { results } = await mesh.http.expectOk<{ results: { task: TaskView }[] }>(
    "POST",
    path,
    batch,
  );
  await mesh.http.call("GET", `/tasks/${results.at(-1)?.task.id ?? ""}?wait=20s`);
}

const retained = async (query = "", http = mesh.http): Promise<TaskPage["retained"]> =>
  (await http.expectOk<TaskPage>("GET", `/tasks?uniqueKey=unknown&${query}`)).retained;

async function oldestCompleted(queue: string): Promise<string | null | undefined> {
  const tasks = await mesh.http.tasksOf(queue, "completed");
  return tasks.map(({ finishedAt }) => finishedAt).toSorted()[0];
}

test("an empty search has the oldest record and the limits, and other pages have none", async () => {
  expect(await retained()).toEqual({
    ...{ status: "completed", since: first.finishedAt, maxAgeMs: MAX_AGE_MS, maxCount: MAX_COUNT },
    message: expect.stringContaining(`reach back to ${String(first.finishedAt)}`) as string,
  });
  expect(await mesh.http.expectOk("GET", "/tasks")).not.toHaveProperty("retained");
  const why = await mesh.http.expectOk<WhyJson>("GET", `/tasks/${first.id}/why`);
  expect(why.retained?.since).toBe(first.finishedAt);
});

test("a queue without records is named, because other queues may have some", async () => {
  expect((await retained("queue=unused"))?.message).toMatch(
    /^there are no records of completed tasks in queue unused /,
  );
});

test.for([
  ["/dead-letters", "dead"],
  ["/dead-letters/groups", "dead"],
  ["/tasks?error=timeout", "dead"],
  ["/tasks?status=cancelled", "cancelled"],
] as const)("%s reports on %s tasks", async ([path, status]) => {
  const page = await mesh.http.expectOk<TaskPage>("GET", path);

  expect(page.retained).toMatchObject({ status, since: null, maxCount: 100_000 });
});

test.for([
  ...["", "/why", "/logs", "/steps", "/tree"].map((suffix) => ["GET", NO_TASK_ID + suffix]),
  ["POST", `${NO_TASK_ID}/retry`],
  ["DELETE", NO_TASK_ID],
  ["GET", "invoice-17"],
])("the 404 of %s /tasks/%s has the reach once", async ([method = "", path = ""]) => {
  const { status, body } = await mesh.http.call<ProblemView>(method, `/tasks/${path}`);

  expect([status, body.code]).toEqual([404, "not_found"]);
  expect(body.detail).toMatch(/^there is no task /);
  expect(body.detail.split(`reach back to ${String(first.finishedAt)}`)).toHaveLength(2);
});

test("a scoped token learns only about its own queues", async () => {
  const own = await complete("mail");
  await complete("secret", { retention: { completedMs: 60_000 } });
  const http = new MeshHttp(
    mesh.http.url,
    withTokenHeader(fetch, () => Promise.resolve(mailToken)),
  );

  expect((await retained("", http))?.since).toBe(own.finishedAt);
  expect(await retained("queue=billing", http)).toEqual(await retained("queue=unused", http));
  const client = await connect({ nodes: mesh.addressOf("n1"), token: mailToken });
  onTestFinished(() => client.close());
  for (const id of [first.id, NO_TASK_ID]) {
    const message = await client.cancel(id).then(() => "", String);
    expect(message).toContain(
      `${taskNotFound(id).message}; records of completed tasks reach back to ${String(own.finishedAt)}`,
    );
    expect(message).not.toMatch(/billing|secret/);
  }
});

test("a follower replaces the note of the leader's error", async () => {
  const { tasks } = mesh.at(await mesh.follower());

  const error = await new Promise((resolve) => tasks.whyTask({ id: NO_TASK_ID }, resolve));

  expect(String(error).split("reach back to")).toHaveLength(2);
});

test("a queue's own limits shorten its records", async () => {
  await mesh.http.expectOk("PUT", "/queues/counted", { retention: { completedCount: 1 } });
  await mesh.http.expectOk("PUT", "/queues/brief", { retention: { completedMs: 0 } });
  await complete("brief");
  await complete("counted");
  const kept = await complete("counted");

  await expect
    .poll(() => retained("queue=counted"), POLL)
    .toMatchObject({ since: kept.finishedAt, maxCount: 1 });
  await expect
    .poll(() => retained("queue=brief"), POLL)
    .toMatchObject({ since: null, maxAgeMs: 0 });
  const message = async () => (await retained())?.message;
  await expect
    .poll(message, POLL)
    .toMatch(/but only to \w+ ago for queue counted.*none for queue brief/);
});

test("removeOnComplete shortens the records of a queue's jobs", async () => {
  const backend = taskmeshBackend({ nodes: mesh.addressOf("n1"), token: tokens.admin });
  const options = { connection: {} };
  const queue = new Queue("billing", options, backend);
  const worker = new Worker("billing", async () => Promise.resolve(), options, backend);
  onTestFinished(() => worker.close());
  onTestFinished(() => queue.close());

  for (const jobId of ["a", "b"]) await queue.add("bill", {}, { jobId, removeOnComplete: 1 });

  await expect.poll(() => queue.getJobState("b"), POLL).toBe("completed");
  // A node reuses its result for a second.
  await expect
    .poll(() => retained("queue=billing"), POLL)
    .toMatchObject({
      since: first.finishedAt,
      message: expect.stringMatching(/but only to \w+ ago for the jobs of queue billing/) as string,
    });
});

test("the records of a queue that trims its jobs continuously stay short", async () => {
  const backend = taskmeshBackend({ nodes: mesh.addressOf("n1"), token: tokens.admin });
  const options = { connection: {} };
  const queue = new Queue("trimmed", options, backend);
  const add = () => queue.add("next", {}, { removeOnComplete: 1 });
  const worker = new Worker("trimmed", async () => (await add()).id, options, backend);
  onTestFinished(() => queue.close());
  onTestFinished(() => worker.close());
  await add();
  await expect.poll(() => queue.getCompletedCount(), POLL).toBe(1);

  // Each list of queues is read separately.
  for (let read = 0; read < 20; read += 1)
    expect((await retained(`queue=trimmed,unused${read}`))?.message).toContain("completed jobs");
  await worker.close();
  await queue.obliterate({ force: true });
});

test("a queue behind many older tasks reports a time that its records do reach", async () => {
  await completeMany("bulk", 300);
  const late = await complete("late");

  const since = String((await retained("queue=late"))?.since);

  expect(since > String(first.finishedAt) && since <= String(late.finishedAt)).toBe(true);
});

test.for([
  ["count", MAX_COUNT, 1],
  ["size", 20, 100_000],
] as const)("the mesh's %s limit shortens the records", async ([queue, count, bytes]) => {
  const invoice = await complete(queue);

  await completeMany(queue, count + 10, "x".repeat(bytes));

  await expect
    .poll(async () => (await mesh.http.call("GET", `/tasks/${invoice.id}`)).status, POLL)
    .toBe(404);
  // The size limit removes all tasks that finished in one millisecond, which can leave none.
  await complete(queue);
  const isExact = async () => (await retained())?.since === (await oldestCompleted(queue));
  await expect.poll(isExact, POLL).toBe(true);
});
