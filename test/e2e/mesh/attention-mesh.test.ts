// Stages incidents on a real mesh, and checks what HTTP and the CLI report.
import { FlowProducer, Queue, setDefaultBackendFactory, Worker } from "bullmq";
import { taskmeshBackend } from "taskmesh/bullmq";
import { afterAll, beforeAll, expect, onTestFinished, test } from "vitest";
import type { AttentionJson, WorkProblemJson } from "../../../src/contract/resources/attention.js";
import type { WorkersJson } from "../../../src/contract/resources/cluster.js";
import type {
  Frame,
  HealthReport,
  OverviewEvent,
} from "../../../src/contract/resources/overview.js";
import type { ScheduleJson } from "../../../src/contract/resources/schedule.js";
import type { ExternalWorkerHello } from "../../../src/gen/mesh/v1/external_worker_service.js";
import { buildCli, cli } from "../../support/built-cli.js";
import { RawWorker } from "../../support/raw-worker.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { TestTokens } from "../../support/tokens.js";
import { waitFor } from "../../support/wait-for.js";

const tokens = new TestTokens();
const scopedToken = tokens.add("other", "operate:other");
let mesh: TestMesh;

beforeAll(async () => {
  buildCli();
  mesh = await startMesh({ nodes: 1, tokens, tasks: { acceptUnknownTypes: true } });
  setDefaultBackendFactory(taskmeshBackend({ nodes: mesh.addressOf("n1"), token: tokens.admin }));
}, 240_000);
afterAll(async () => {
  setDefaultBackendFactory(undefined);
  await mesh.close();
  tokens.remove();
});

const get = <T>(path: string): Promise<T> => mesh.http.expectOk("GET", path);
const setWait = (queue: string, workerWaitMs: number): Promise<unknown> =>
  mesh.http.expectOk("PATCH", `/queues/${queue}`, { workerWaitMs });

async function output(...args: string[]): Promise<string> {
  const { code, stdout, stderr } = await cli([
    ...args,
    "--url",
    mesh.http.url,
    "--token",
    tokens.admin,
  ]);
  expect(code, stderr).toBe(0);
  return stdout;
}

async function problems(kind: WorkProblemJson["kind"], queue?: string): Promise<WorkProblemJson[]> {
  const all = (await get<AttentionJson>("/attention")).problems;
  return all.filter((one) => one.kind === kind && one.queue === (queue ?? one.queue));
}

const problem = (kind: WorkProblemJson["kind"], queue: string): Promise<WorkProblemJson> =>
  waitFor(`${queue} is reported`, async () => (await problems(kind, queue))[0]);

/** By default, the worker never finishes a task. */
async function attach(
  queue: string,
  hello: Partial<ExternalWorkerHello> = {},
  onTask: ConstructorParameters<typeof RawWorker>[1] = () => undefined,
): Promise<RawWorker> {
  const worker = new RawWorker(mesh.addressOf("n1"), onTask, tokens.admin);
  onTestFinished(() => worker.close());
  worker.hello({ name: queue, queues: [queue], types: ["send"], slots: 1, ...hello });
  worker.startKeepalives();
  await waitFor("it has a lease", () => worker.received.some(({ $case }) => $case === "lease"));
  return worker;
}

test("a killed worker and its tasks are reported, but busy workers and paused queues are not", async () => {
  await attach("busy");
  await attach("resting", { paused: true, draining: true });
  (await attach("mail")).close();
  await mesh.http.expectOk("POST", "/queues/paused/pause");
  for (const queue of ["busy", "paused", "patient", "resting", "mail"]) {
    await setWait(queue, queue === "patient" ? 3_600_000 : 100);
    await mesh.http.submit({ queue, type: "send" });
    await mesh.http.submit({ queue, type: "send", priority: 9, concurrencyKey: "key" });
  }
  await mesh.http.submit({ queue: "busy", type: "send", requires: ["gpu"] });

  await problem("no-worker", "busy");

  const health = await get<HealthReport>("/health");
  expect(health.status).toBe("degraded");
  expect(health.reasons.filter((reason) => reason.includes("no worker"))).toEqual([
    'queue mail has no worker for type "send": 2 tasks pending',
    'queue resting has no worker for type "send": 2 tasks pending',
    'queue busy has no worker with the label gpu for type "send": 1 task pending',
  ]);
  expect(await get("/health/ready")).toEqual({ status: "ready" });
  const report = await output("attention");
  expect(report).toContain("see: taskmesh tasks --queue mail --status pending --type send");
  expect(report).toMatch(/^mail +2 +\d+[sm] +0 +0 +0 +not draining$/m);
  expect(report).toMatch(/^busy +2 +\d+[sm] +1 +1 /m);
  await waitFor("the overview shows both", async () => {
    const { body } = await mesh.http.call<{ frame: Frame; happenings: OverviewEvent[] }>(
      "GET",
      "/overview",
      undefined,
      { accept: "application/json" },
    );
    return (
      body.frame.health.reasons.some(({ message }) =>
        message.startsWith("queue mail has no worker"),
      ) && body.happenings.some(({ text }) => /^Worker mail~.* crashed/.test(text))
    );
  });
  expect(await output("workers")).toMatch(
    /^mail~\S+ .* ago +crashed or lost its connection +send/m,
  );
});

test("a scoped token sees nothing of other queues", async () => {
  for (const path of ["/attention", "/health", "/workers"]) {
    const response = await fetch(mesh.http.url + path, {
      headers: { authorization: `Bearer ${scopedToken}` },
    });
    expect(response.status).toBe(200);
    expect(await response.text()).not.toMatch(/mail|"send/);
    expect(JSON.stringify(await get(path))).toContain("mail");
  }
});

test("a BullMQ flow with a dead child is reported, and a worker at its rate limit is not", async () => {
  const options = { connection: {} };
  const limiter = { max: 1, duration: 3_600_000 };
  const worker = new Worker("parts", () => Promise.reject(new Error("no part 7")), {
    ...options,
    limiter,
  });
  const [flows, queue] = [new FlowProducer(options), new Queue("control", options)];
  for (const one of [flows, queue]) onTestFinished(() => one.close());
  await worker.waitUntilReady();
  const children = ["a", "b"].map((name) => ({ name, queueName: "parts" }));
  await flows.add({ name: "order", queueName: "orders", children });

  const { taskId } = await problem("stuck-flow", "orders");
  const { message, filter } = await problem("new-errors", "parts");
  expect(message).toMatch(/^1 job of queue parts \([ab]\) died with Error: no part 7$/);
  expect(await get(`/tasks?${new URLSearchParams(filter).toString()}`)).toMatchObject({
    tasks: [{ parent: taskId }],
  });

  await Promise.all([setWait("parts", 100), setWait("control", 100), queue.add("a", {})]);
  await problem("no-worker", "control");
  expect(await problems("no-worker", "parts")).toEqual([]);
  await worker.close();
  await problem("no-worker", "parts");
});

test("a schedule's runs outlive their tasks", async () => {
  const error = { name: "Error", message: "broken", stack: "" };
  await attach("reports", {}, (task, worker) =>
    worker.report(task, { $case: "failure", value: { error, retryable: false, timedOut: false } }),
  );
  const task = { queue: "reports", type: "send" };
  await mesh.http.expectOk("PUT", "/schedules/report", { everyMs: 100, limit: 1, task });

  const { taskId } = await problem("failing-schedule", "reports");
  await mesh.http.expectOk("POST", `/tasks/${taskId}/delete`);

  expect(await output("schedules")).toMatch(/^report .* failing$/m);
  expect(await output("schedule", "report")).toMatch(new RegExp(`Z +dead +${taskId}`));
});

test("the reports survive a restart, and end when a worker returns", async () => {
  const departureOf = async (queue: string): Promise<string | undefined> =>
    (await get<WorkersJson>("/workers")).departed.find(({ queues }) => queues[0] === queue)
      ?.departure;
  expect(await waitFor("the BullMQ worker has left", () => departureOf("parts"))).toBe("stopped");
  const restartedAtMs = Date.now();

  mesh.kill("n1");
  await mesh.restart("n1");

  const first = await waitFor("a leader reports", () => problems("no-worker", "mail"));
  expect(Date.parse(first[0]?.since ?? "")).toBeLessThan(restartedAtMs);
  expect(await departureOf("mail")).toBe("disconnected");
  expect((await get<WorkersJson>("/workers")).types).toContain("send");
  expect((await get<ScheduleJson>("/schedules/report")).failing).toBe(true);
  await attach("mail");
  await waitFor("mail is served", async () => (await problems("no-worker", "mail")).length === 0);
  expect(await departureOf("mail")).toBeUndefined();
});

test("the overview shows a scoped token neither the running nor the departed workers of other queues", async () => {
  const request = (accept: string) =>
    fetch(`${mesh.http.url}/overview`, {
      headers: { accept, authorization: `Bearer ${scopedToken}` },
    });
  await waitFor("the overview has the worker", async () => {
    const { body } = await mesh.http.call<{ frame: Frame; happenings: OverviewEvent[] }>(
      "GET",
      "/overview",
      undefined,
      { accept: "application/json" },
    );
    return body.frame.workers?.some(({ id }) => id.startsWith("mail~"));
  });

  const json = await (await request("application/json")).text();
  const { frame } = JSON.parse(json) as { frame: Frame };
  let stream = "";
  for await (const chunk of (await request("text/event-stream")).body ?? []) {
    stream += Buffer.from(chunk as Uint8Array).toString();
    const times = stream.match(/(?<="atMs":)\d+/g) ?? [];
    if (stream.endsWith("\n\n") && times.some((atMs) => Number(atMs) >= frame.atMs)) break;
  }

  expect(stream).toContain("event: frame");
  expect(json + stream).not.toContain("mail~");
});

test("a queue is marked even if its problem is beyond the listed ones", async () => {
  const items = Array.from({ length: 55 }, (_, at) => ({ queue: `many-${at}`, type: "send" }));
  await Promise.all(items.map(({ queue }) => setWait(queue, 100)));
  await mesh.http.expectOk("POST", "/tasks/batch", items);

  const marked = async () =>
    (await get<AttentionJson>("/attention")).queues.filter(
      (one) => one.name.startsWith("many-") && one.problem === "no-worker",
    );
  await expect.poll(marked).toHaveLength(55);
  expect(await problems("no-worker")).toHaveLength(50);
});

test("dead letters that are deleted before their age need attention", async () => {
  const small = await startMesh({ nodes: 1, retention: { dead: { maxCount: 2 } } });
  onTestFinished(() => small.close());
  const kinds = async () =>
    (await small.http.expectOk<AttentionJson>("GET", "/attention")).problems.map(
      ({ kind }) => kind,
    );

  for (let count = 0; count < 3; count += 1)
    await small.http.submit({ type: "fail", data: { times: 1 }, maxAttempts: 1 });

  await expect.poll(kinds, { timeout: 30_000 }).toContain("dead-letter-limit");
  await small.http.expectOk("DELETE", "/dead-letters", { limit: 10 });
  await expect.poll(kinds, { timeout: 30_000 }).not.toContain("dead-letter-limit");
});
