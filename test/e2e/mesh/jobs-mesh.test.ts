// Tests what an operator sees of scheduled tasks, jobs and flows, and how jobs are retried, edited and copied.
import { setDefaultBackendFactory, UnrecoverableError } from "bullmq";
import { type Client, createClient } from "taskmesh/client";
import { afterAll, beforeAll, expect, onTestFinished, test } from "vitest";
import type { AttentionJson } from "../../../src/contract/resources/attention.js";
import { copyOfJob, PARENT_DELAY_MS } from "../../../src/contract/jobs.js";
import type { DeadLetterPage, TaskPage } from "../../../src/contract/resources/responses.js";
import type { TaskJson, TaskTreeJson } from "../../../src/contract/resources/task.js";
import { taskmeshBackend } from "../../../src/sdk/bullmq/index.js";
import { HIDDEN_PAYLOAD } from "../../../src/security/access/grants.js";
import { buildCli, cli } from "../../support/built-cli.js";
import { Application, HOUR_MS, waitForCounts } from "../sdk/bullmq/application.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { TestTokens } from "../../support/tokens.js";
import { waitFor } from "../../support/wait-for.js";

const tokens = new TestTokens();
const viewer = tokens.add("viewer", "read:billing");
let mesh: TestMesh;
let client: Client;
beforeAll(async () => {
  buildCli();
  mesh = await startMesh({ nodes: 1, tokens, access: { hidePayloads: true } });
  const connection = { nodes: [mesh.addressOf("n1")], token: tokens.admin };
  setDefaultBackendFactory(taskmeshBackend(connection));
  client = createClient(connection);
}, 300_000);
afterAll(async () => {
  setDefaultBackendFactory(undefined);
  await client.close();
  await mesh.close();
  tokens.remove();
});

function application(queue: string): Application {
  const app = new Application(queue, { host: "127.0.0.1", port: mesh.redis.port });
  onTestFinished(() => app.close());
  return app;
}
const list = async (query: string): Promise<readonly TaskJson[]> =>
  (await mesh.http.expectOk<TaskPage>("GET", `/tasks?${query}`)).tasks;
const find = (query: string): Promise<TaskJson> =>
  waitFor(query, async () => (await list(query))[0] ?? false);
async function run(...args: string[]): Promise<string> {
  const { stdout, stderr } = await cli([...args, "--url", mesh.http.url], {
    TASKMESH_TOKEN: tokens.admin,
  });
  return stdout + stderr;
}

test("a job is shown under its name and ID, and is found by that ID", async () => {
  const data = { cents: 1_210, note: "x".repeat(20_000) };
  await application("billing")
    .queue()
    .addBulk(Array.from({ length: 22 }, () => ({ name: "invoice", data, opts: { attempts: 21 } })));
  const job = { framework: "bullmq", id: "21", name: "invoice", data };
  for (const query of ["jobId=21", "q=21"])
    expect(await list(query)).toMatchObject([{ type: "bullmq:billing", data: { data }, job }]);
  expect(await list("q=1210")).toHaveLength(22);
  expect(await run("tasks", "--search", "21", "--from", "8h")).toMatch(/ 21 +invoice +pending/);

  const headers = { authorization: `Bearer ${viewer}` };
  expect(await (await fetch(`${mesh.http.url}/tasks?jobId=21`, { headers })).json()).toMatchObject({
    tasks: [{ job: { ...job, data: JSON.parse(HIDDEN_PAYLOAD) as unknown } }],
  });
});

test("failed jobs are grouped, listed and deleted under their names", async () => {
  const app = application("named");
  app.worker(({ name }) => Promise.reject(new Error(name === "report" ? "no data" : "declined")));
  const queue = app.queue();
  await queue.add("charge", "refund");
  await queue.add("charge", "x".repeat(20_000));
  await queue.add("refund", "charge".repeat(4_000));
  await queue.add("report", {});
  await waitForCounts(queue, { failed: 4 });

  expect(await run("dead-letters", "groups", "--queue", "named")).toMatch(
    /3 +charge, refund \(bullmq:named\) .*declined\n *1 +report \(/,
  );
  expect((await list("queue=named&jobName=charge")).map(({ job }) => job?.id)).toEqual(["2", "1"]);
  expect((await run("tasks", "--job-name", "refund")).match(/\w+ +dead/g)).toHaveLength(1);
  expect((await client.find({ jobName: "report" }))?.job?.id).toBe("4");
  expect(await run("dead-letters", "drop", "--job-name", "charge")).toBe("2 dropped\n");
  expect((await queue.getFailed()).map(({ name }) => name).sort()).toEqual(["refund", "report"]);
});

test.each([
  ["POST", "/dead-letters/retry"],
  ["DELETE", "/dead-letters"],
])("%s %s applies the filters of both the query and the body", async (method, path) => {
  const app = application(method);
  app.worker(() => Promise.reject(new Error("declined")));
  const queue = app.queue();
  await queue.addBulk(["keep", "change"].map((name) => ({ name, data: {} })));
  await waitForCounts(queue, { failed: 2 });
  const { id } = await find(`queue=${method}&jobName=change`);
  const call = async (query: string) =>
    (await mesh.http.call(method, `${path}?${query}`, { queue: method })).body;

  expect(await call("queue=other")).toMatchObject({ status: 422, field: "queue" });
  expect(await call("jobname=change")).toMatchObject({ status: 422, field: "jobname" });
  expect(await call("jobName=change")).toMatchObject({ ids: [id] });
});

test("a group has the names of its oldest jobs, and reports when some may be missing", async () => {
  const app = application("mixed");
  app.worker(({ name }) => Promise.reject(new Error(name === "large" ? "too large" : "declined")));
  const queue = app.queue();
  const names = ["refund", ...Array.from({ length: 11 }, () => "capture")];
  await queue.addBulk(names.map((name) => ({ name, data: {} })));
  for (let count = 0; count < 4; count += 1) await queue.add("large", "x".repeat(800_000));
  await waitForCounts(queue, { failed: 16 });

  expect(await run("dead-letters", "groups", "--queue", "mixed")).toMatch(
    /12 +capture, refund \(.*\n *4 +large, … \(/,
  );
});

test("scheduled tasks are counted, listed and cancelled by reason", async () => {
  const app = application("waits");
  app.worker(() => Promise.reject(new Error("down")));
  await app.queue().add("backoff", {}, { attempts: 2, backoff: HOUR_MS });
  await app.queue().add("later", {}, { delay: HOUR_MS });
  const { id } = await find("queue=waits&waitingFor=retry");
  await mesh.http.submit({
    type: "process",
    queue: "waits",
    after: [id],
    onDependencyFailure: "cancel",
  });
  // A waiting parent as release 0.2 stored it.
  const data = { id: "old", name: "parent", data: {} };
  await mesh.http.submit({
    type: "bullmq:waits",
    queue: "waits",
    data,
    delayMs: PARENT_DELAY_MS + HOUR_MS,
  });

  expect(JSON.parse(await run("tasks", "waiting", "--queue", "waits", "--json"))).toEqual({
    waitingFor: { delay: 1, retry: 1, sleep: 0, event: 0, children: 1, dependencies: 1 },
  });
  expect(await list("jobId=old")).toMatchObject([{ waitingFor: "children" }]);
  const filter = { queue: "waits", waitingFor: "delay" };
  await mesh.http.expectOk("POST", "/tasks/actions", { action: "cancel", filter });
  expect(await list("queue=waits&finishedFrom=8h")).toMatchObject([{ job: { name: "later" } }]);
  expect(await list("queue=waits&status=scheduled,cancelled&finishedTo=8h")).toEqual([]);
  for (const query of ["waitingFor=godot", "finishedFrom=8", "jobId=", "jobName="])
    expect((await mesh.http.call("GET", `/tasks?${query}`)).status).toBe(422);
});

test("an operator's retry resets a job's attempts, and BullMQ's own does not", async () => {
  const app = application("retries");
  const [queue, made] = [app.queue(), [] as number[]];
  app.worker(({ attemptsMade, name }) => {
    made.push(attemptsMade);
    return Promise.reject(name === "fatal" ? new UnrecoverableError() : new Error("declined"));
  });
  const job = await queue.add("charge", {}, { attempts: 3, jobId: "charge-1" });
  const outcome = async (failed = 1): Promise<unknown[]> => {
    await waitForCounts(queue, { failed });
    const page = await mesh.http.expectOk<DeadLetterPage>("GET", "/dead-letters?queue=retries");
    return [...made.splice(0), page.deadLetters[0]?.reason];
  };
  await outcome();
  const { id } = await find("jobId=charge-1");
  for (const [path, body] of [
    [`/tasks/${id}/retry`, undefined],
    ["/tasks/actions", { action: "retry", ids: [id] }],
    ["/dead-letters/retry", { ids: [id] }],
  ] as const) {
    await mesh.http.expectOk("POST", path, body);
    expect(await outcome()).toEqual([0, 1, 2, "attempts_exhausted"]);
    await job.retry();
    expect(await outcome()).toEqual([3, "attempts_exhausted"]);
  }
  await queue.add("fatal", {}, { attempts: 3 });
  expect(await outcome(2)).toEqual([0, "not_retryable"]);
  expect(await run("task", "charge-1")).toMatch(/^Error: declined\n.* at .*\nname +charge\n/s);
  expect(await run("retry", "charge-1")).toContain(`${id} is `);
  expect((await outcome(2)).slice(0, 3)).toEqual([0, 1, 2]);
  const copy = { ...(await find("jobId=charge-1")), maxAttempts: 1 };
  await mesh.http.submit({
    type: copy.type,
    queue: "retries",
    data: copyOfJob(copy, {}),
    maxAttempts: 1,
  });
  expect(await outcome(3)).toEqual([0, "attempts_exhausted"]);
});

test("updateData replaces the data of a waiting job's task", async () => {
  const job = await application("updates").queue().add("step", "first", { jobId: "updated" });

  await job.updateData("second");

  expect((await find("jobId=updated")).data).toMatchObject({ data: "second" });
});

test("an edit replaces the data that a job stored, and a copy is a new job", async () => {
  const app = application("edits");
  app.worker(async (job) => {
    if (job.data !== "first") return [job.name, job.id, job.data];
    await job.updateData("second");
    throw new Error("again");
  });
  await app.queue().add("step", "first", { jobId: "own", attempts: 2, backoff: HOUR_MS });
  const task = await find("jobId=own&waitingFor=retry");
  expect(task.job?.data).toBe("second");
  const path = `/tasks/${task.id}`;
  expect(await mesh.http.expectOk("PATCH", path, { data: task.data })).toMatchObject({
    job: { data: "first" },
  });
  await mesh.http.expectOk("PATCH", path, { data: { data: 3 }, delayMs: 0 });
  expect((await mesh.http.waitUntilFinished(task.id)).result).toEqual(["step", "own", { data: 3 }]);

  const { id } = await mesh.http.submit({
    type: task.type,
    queue: "edits",
    data: copyOfJob(task, 4),
  });
  expect((await mesh.http.waitUntilFinished(id)).result).toEqual(["step", id, 4]);
});

test("jobData keeps a job's name and options, even if it looks like an envelope", async () => {
  const queue = application("forms").queue();
  await queue.add("export", "plain", { jobId: "form", attempts: 4 });
  const { id } = await find("jobId=form");
  const edits = [
    (jobData: unknown) => mesh.http.expectOk("PATCH", `/tasks/${id}`, { jobData }),
    (jobData: unknown) => run("edit", "form", "--job-data", JSON.stringify(jobData)),
    (jobData: unknown) => client.edit(id, { jobData }),
  ];

  for (const edit of edits) {
    for (const data of [
      { data: 1, opts: { format: "pdf" } },
      Array.from({ length: 20_000 }, () => 0),
    ]) {
      await edit(data);
      expect(await queue.getJob("form")).toMatchObject({
        name: "export",
        data,
        opts: { attempts: 4 },
      });
    }
  }

  const plain = await mesh.http.submit({ type: "process", delayMs: HOUR_MS });
  await expect(client.edit(plain.id, { jobData: 1 })).rejects.toThrow("set data instead");
  await expect(client.edit(id, { data: 1, jobData: 1 })).rejects.toThrow("set one of them");
});

test("concurrent edits of a Celery job's arguments and start time both take effect", async () => {
  const data = { body: "[[1],{},{}]", headers: { task: "process", id: "both" }, properties: {} };
  const { id } = await mesh.http.submit({
    type: "process",
    requires: ["celery"],
    data,
    delayMs: HOUR_MS,
  });
  const [jobData, runAt] = [{ args: [2], kwargs: {} }, new Date(Date.now() + 2 * HOUR_MS)];

  await Promise.all([client.edit(id, { jobData }), client.edit(id, { runAt })]);

  expect(await find("jobId=both&jobName=process")).toMatchObject({
    job: { data: jobData },
    data: { headers: { eta: runAt.toISOString() } },
  });
});

test("a tree does not count a deleted child as omitted", async () => {
  const app = application("pruned");
  const children = [{ name: "leaf", queueName: "pruned" }];
  await app.flows().add({ name: "trunk", queueName: "trunks", children });
  app.worker(() => Promise.reject(new Error("rotten")));
  const { id, parent } = await find("queue=pruned&status=dead");

  await mesh.http.expectOk("POST", `/tasks/${id}/delete`);

  expect(await mesh.http.expectOk("GET", `/tasks/${parent}/tree`)).toMatchObject({
    tasks: [{ omitted: 0 }],
  });
});

test("a tree starts at the root, and shows the dead child of a wide flow", async () => {
  const app = application("broken");
  const pages = Array.from({ length: 105 }, () => ({ name: "page", queueName: "flow" }));
  const children = [
    {
      name: "render",
      queueName: "flow",
      children: [...pages, { name: "cover", queueName: "broken" }],
    },
    { name: "index", queueName: "flow", opts: { jobId: "index" } },
  ];
  await app.flows().add({ name: "book", queueName: "flow", children });
  app.worker(() => Promise.reject(new Error("no ink")));
  await find("queue=broken&status=dead");

  const { id } = await find("jobId=index");
  const { tasks } = await mesh.http.expectOk<TaskTreeJson>("GET", `/tasks/${id}/tree`);
  expect(tasks.filter(({ job }) => job?.name !== "page")).toMatchObject([
    { depth: 0, job: { name: "book" }, waitingFor: "children", omitted: 0 },
    { depth: 1, job: { name: "render" }, omitted: 6 },
    { depth: 2, job: { name: "cover" }, error: { message: "no ink" } },
    { depth: 1, id },
  ]);
  expect(await run("task", id, "--tree")).toContain("│  ├─ cover  dead");
});

test("job schedulers are listed with their next job", async () => {
  const repeat = { pattern: "0 3 1 1 *", tz: "Europe/Rome" };
  const next = await application("reports")
    .queue()
    .upsertJobScheduler("yearly", repeat, { name: "report" });
  expect(await mesh.http.expectOk("GET", "/job-schedulers?queue=reports")).toMatchObject({
    schedulers: [{ id: "yearly", cron: repeat.pattern, everyMs: null, nextJobId: next.id }],
  });
  expect(await run("job-schedulers")).toMatch(/reports +yearly +report +0 3 1 1 \* Europe\/Rome/);
});

test("a failing job scheduler is listed behind many other queues", async () => {
  const fillers = Array.from({ length: 60 }, (_, at) => ({
    type: "process",
    queue: `q${at}`,
    data: "",
  }));
  await mesh.http.expectOk("POST", "/tasks/batch", fillers);
  const app = application("zeta");
  app.worker(() => Promise.reject(new Error("no disk")));
  await app.queue().upsertJobScheduler("backup", { pattern: "0 3 1 1 *", immediately: true });
  const { id: taskId } = await find("queue=zeta&status=dead");

  const page = await mesh.http.expectOk<{ schedulers: object[] }>("GET", "/job-schedulers");
  expect(page.schedulers.at(-1)).toMatchObject({
    failing: true,
    runs: [{ taskId, outcome: "dead" }],
  });
  const problem = await waitFor("it needs attention", async () => {
    const { problems } = await mesh.http.expectOk<AttentionJson>("GET", "/attention");
    return problems.find(({ kind }) => kind === "failing-schedule");
  });
  expect(problem.message).toBe("job scheduler backup of queue zeta: 1 run died in the last day");
  expect((await find(new URLSearchParams(problem.filter).toString())).id).toBe(taskId);
});

test("the response to a change has the task's data, however large", async () => {
  const data = "x".repeat(20_000);
  const { id } = await mesh.http.submit({ type: "process", data, delayMs: HOUR_MS });

  const edited = await mesh.http.expectOk<TaskJson>("PATCH", `/tasks/${id}`, { priority: 1 });
  const cancelled = await mesh.http.expectOk<TaskJson>("DELETE", `/tasks/${id}`);

  expect([edited.data === data, cancelled.data === data]).toEqual([true, true]);
});
