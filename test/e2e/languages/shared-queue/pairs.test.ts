// Tests that native, BullMQ, Celery and Django applications can use one queue name without affecting each other.
import { spawn } from "node:child_process";
import { once } from "node:events";
import path from "node:path";
import { createInterface } from "node:readline";
import { Queue, QueueEvents, Worker, type WorkerOptions } from "bullmq";
import { afterAll, beforeAll, beforeEach, expect, onTestFinished, test } from "vitest";
import type { TaskPage } from "../../../../src/contract/resources/responses.js";
import { taskmeshBackend } from "../../../../src/sdk/bullmq/index.js";
import { type Client, connect } from "../../../../src/sdk/client/index.js";
import { createWorker } from "../../../../src/sdk/worker/index.js";
import { plainEnvironment } from "../../../support/built-cli.js";
import { MeshProcess } from "../../../support/mesh-process.js";
import { PythonPackage } from "../python-package.js";

const KINDS = ["native", "bullmq", "celery", "django"] as const;
type Kind = (typeof KINDS)[number];
const HOUR_MS = 3_600_000;

const python = new PythonPackage();
let mesh: MeshProcess;
let nodes: string;
let client: Client;
let backend: ReturnType<typeof taskmeshBackend>;
let shell: ReturnType<typeof startPython> | undefined;
let replies: AsyncIterator<string>;
let name: string;
let queue: Queue;
let queues = 0;

beforeAll(async () => {
  mesh = await MeshProcess.start({ nodes: 1 });
  nodes = `127.0.0.1:${mesh.ports[1]}`;
  client = await connect({ nodes });
  backend = taskmeshBackend({ nodes });
  const declaring = createWorker({ nodes, handlers: { native: () => "" } });
  await declaring.start();
  await declaring.stop();
});

beforeEach((context) => {
  python.skipIfMissing(context);
  name = `shared-${++queues}`;
  queue = new Queue(name, { connection: {} }, backend);
  return () => queue.close();
});

afterAll(async () => {
  shell?.kill("SIGKILL");
  await client.close();
  await mesh.close();
});

function startPython(...args: string[]) {
  const env = plainEnvironment({ TASKMESH_NODES: nodes, QUEUE: name });
  const script = path.join(import.meta.dirname, "apps.py");
  const child = spawn(python.interpreter, [script, ...args], { env });
  if (args.length === 0) child.stderr.pipe(process.stderr);
  else for (const stream of [child.stdout, child.stderr]) stream.resume();
  return child;
}

async function evaluate(expression: string): Promise<unknown> {
  if (shell === undefined) {
    shell = startPython();
    replies = createInterface(shell.stdout)[Symbol.asyncIterator]();
  }
  shell.stdin.write(`${expression}\n`);
  return JSON.parse(String((await replies.next()).value));
}

async function add(kind: Kind, delayMs = 0): Promise<void> {
  const seconds = delayMs / 1_000;
  if (kind === "native") await client.submit("native", {}, { queue: name, delayMs });
  else if (kind === "bullmq") await queue.add("mail", {}, { delay: delayMs });
  else if (kind === "celery")
    await evaluate(`celery_mail.apply_async(queue="${name}", countdown=${seconds})`);
  else await evaluate(`django_mail.with_options(queue="${name}", delay=${seconds}).submit()`);
}

async function addEach(kinds: readonly Kind[] = KINDS, delayMs = 0): Promise<void> {
  for (const kind of kinds) await add(kind, delayMs);
}

function startBullmq(
  options: Partial<WorkerOptions> = {},
  processor = () => Promise.resolve("bullmq"),
) {
  const worker = new Worker(name, processor, { connection: {}, ...options }, backend);
  onTestFinished(() => worker.close(true));
  return worker;
}

async function startNative(
  type = "native",
  handler = () => Promise.resolve("native"),
): Promise<void> {
  const worker = createWorker({ nodes, queues: [name], handlers: { [type]: handler } });
  onTestFinished(() => worker.stop());
  await worker.start();
}

async function start(kind: Kind): Promise<void> {
  if (kind === "native") await startNative();
  else if (kind === "bullmq") startBullmq();
  else {
    const child = startPython(kind);
    onTestFinished(() => void child.kill("SIGKILL"));
  }
}

/** For each kind, the sorted statuses of its tasks. A waiting task that a worker has touched is "returned". */
async function statuses(): Promise<Record<Kind, string[]>> {
  const { tasks } = await mesh.http.expectOk<TaskPage>("GET", `/tasks?queue=${name}&limit=100`);
  const found: Record<Kind, string[]> = { native: [], bullmq: [], celery: [], django: [] };
  for (const { type, job, status, fence } of tasks) {
    const kind = (job?.framework as Kind | undefined) ?? (type === "native" ? type : "django");
    found[kind].push(status === "pending" && fence ? "returned" : status);
    found[kind].sort();
  }
  return found;
}

const each = (value: string[], others: Partial<Record<Kind, string[]>> = {}) => ({
  ...Object.fromEntries(KINDS.map((kind) => [kind, value])),
  ...others,
});
const allExcept = (own: Kind) => KINDS.filter((kind) => kind !== own);

/** The second task shows that the worker has been idle while the others' tasks were waiting. */
async function runTwo(own: Kind): Promise<void> {
  for (const expected of [["completed"], ["completed", "completed"]]) {
    await add(own);
    await expect.poll(async () => (await statuses())[own]).toEqual(expected);
  }
}

test.for(KINDS)("a %s worker takes only its own work", async (own) => {
  await addEach(allExcept(own));
  await start(own);

  await runTwo(own);

  expect(await statuses()).toEqual(each(["pending"], { [own]: ["completed", "completed"] }));
});

test("a fallback handler takes no BullMQ jobs or Celery messages", async () => {
  await addEach(["bullmq", "celery"]);
  await startNative("*");

  await runTwo("native");

  expect(await statuses()).toMatchObject({ bullmq: ["pending"], celery: ["pending"] });
});

test("a Celery worker does not count as a worker of other types", async () => {
  await start("celery");
  await runTwo("celery");
  const { id } = await client.submit("native", {}, { queue: name });

  await expect(client.submit("misspelt", {}, { queue: name })).rejects.toMatchObject({
    code: "unknown_type",
  });
  const why = await mesh.http.expectOk("GET", `/tasks/${id}/why`);
  expect(why).toMatchObject({ reasons: [{ code: "no_node_with_type" }] });
});

test("BullMQ and Celery count, list and fetch only their own work", async () => {
  await addEach([...allExcept("bullmq"), "celery"]);
  await addEach(KINDS, HOUR_MS);
  const fetcher = new Worker(name, null, { connection: {} }, backend);
  onTestFinished(() => fetcher.close(true));

  expect(await fetcher.getNextJob("token", { block: false })).toBeUndefined();
  await fetcher.close();
  await add("bullmq");

  expect(await queue.getJobCounts("waiting", "delayed")).toMatchObject({ waiting: 1, delayed: 1 });
  expect((await queue.getJobs(["waiting", "delayed"], 0, 0)).map(({ id }) => id)).toEqual([
    "2",
    "1",
  ]);
  expect(await evaluate(`celery_size("${name}")`)).toBe(2);
  for (const expected of ["mail", "mail", null])
    expect(await evaluate(`celery_get("${name}")`)).toBe(expected);
  expect(await statuses()).toEqual(
    each(["pending", "scheduled"], { celery: ["completed", "completed", "scheduled"] }),
  );
});

test("BullMQ drains a plain submission of a job, and no native task", async () => {
  await queue.pause();
  await startBullmq().waitUntilReady();
  await client.submit("native", {}, { queue: name });
  await client.submit(`bullmq:${name}`, { name: "mail", data: {} }, { queue: name });

  await queue.drain();

  expect(await statuses()).toMatchObject({ native: ["pending"], bullmq: [] });
});

test("BullMQ does not find a native task by its ID", async () => {
  const { id } = await client.submit("native", {}, { queue: name });

  expect(await queue.getJob(id)).toBeUndefined();
  await queue.remove(id);

  expect((await statuses()).native).toEqual(["pending"]);
});

test("BullMQ is drained while other work waits", async () => {
  await addEach(allExcept("bullmq"));
  const events = new QueueEvents(name, { connection: {} }, backend);
  onTestFinished(() => events.close());
  await events.waitUntilReady();
  await add("bullmq");
  const drained = [once(events, "drained"), once(startBullmq(), "drained")];

  await Promise.all(drained);

  expect((await statuses()).bullmq).toEqual(["completed"]);
});

test.for<[string, Kind, () => Promise<unknown>, string[]]>([
  ["drain", "bullmq", () => queue.drain(true), []],
  ["clean", "bullmq", () => queue.clean(0, 0, "wait").then(() => queue.clean(0, 0, "delayed")), []],
  ["obliterate", "bullmq", () => queue.obliterate({ force: true }), []],
  ["promoteJobs", "bullmq", () => queue.promoteJobs(), ["pending", "pending"]],
  ["purge", "celery", () => evaluate(`celery_purge("${name}")`), ["cancelled", "cancelled"]],
])("%s of %s leaves the other waiting work", async ([, own, act, expected]) => {
  await addEach();
  await addEach(KINDS, HOUR_MS);

  await act();

  expect(await statuses()).toEqual(each(["pending", "scheduled"], { [own]: expected }));
});

test("BullMQ's retention, retryJobs and clean leave the other finished work", async () => {
  for (const kind of allExcept("bullmq")) await start(kind);
  await addEach(allExcept("bullmq"));
  await evaluate(`app.send_task("unregistered", queue="${name}")`);
  const others = each(["completed"], { celery: ["completed", "dead"], bullmq: [] });
  await expect.poll(statuses).toEqual(others);
  const worker = startBullmq({ removeOnComplete: { count: 1 } });
  const last = new Promise((resolve) =>
    worker.on("completed", ({ id }) => id === "3" && resolve(id)),
  );

  await addEach(["bullmq", "bullmq", "bullmq"]);
  await last;
  expect(await statuses()).toEqual({ ...others, bullmq: ["completed"] });
  await worker.close();
  await queue.retryJobs();
  for (const state of ["completed", "failed"] as const) await queue.clean(0, 0, state);

  expect(await statuses()).toEqual(others);
});

test.for<[string, () => Promise<unknown>, string[]]>([
  ["pause", () => queue.pause(), ["pending", "pending"]],
  ["global concurrency", () => queue.setGlobalConcurrency(1), ["pending", "running"]],
  ["global rate limit", () => queue.setGlobalRateLimit(1, HOUR_MS), ["pending", "running"]],
])("BullMQ's %s holds back only its own jobs", async ([, restrict, expected]) => {
  await restrict();
  const held = Promise.withResolvers<string>();
  await startNative("native", () => held.promise);
  onTestFinished(() => held.resolve(""));
  await add("native");
  await expect.poll(async () => (await statuses()).native).toEqual(["running"]);

  startBullmq({ concurrency: 5 }, () => held.promise);
  await addEach(["bullmq", "bullmq"]);
  for (const kind of ["celery", "django"] as const) await start(kind);
  await addEach(allExcept("bullmq"));

  await expect
    .poll(statuses)
    .toEqual(each(["completed"], { bullmq: expected, native: ["running", "running"] }));
});

async function restrictQueue(): Promise<void> {
  await mesh.http.expectOk("PUT", `/queues/${name}`, {
    concurrency: 1,
    rate: { count: 5, perMs: 1_000 },
  });
  await mesh.http.expectOk("POST", `/queues/${name}/pause`);
}

test.for<[string, () => Promise<unknown>]>([
  ["a waiting native task", () => add("native")],
  ["a Celery message", () => add("celery", HOUR_MS)],
  ["a finished native task", () => startNative().then(() => runTwo("native"))],
])("BullMQ leaves the whole queue's settings if it has %s", async ([description, addOther]) => {
  await addOther();
  // Only the newest tasks are read to find one that has not run.
  const jobs = Array.from({ length: description.includes("waiting") ? 1 : 101 }, () => ({
    name: "mail",
    data: {},
  }));
  await queue.addBulk(jobs);
  await restrictQueue();

  await queue.resume();
  await queue.removeGlobalConcurrency();
  await queue.removeGlobalRateLimit();
  await queue.setGlobalConcurrency(1);
  await queue.setGlobalRateLimit(5, 1_000);

  await expect(queue.setGlobalConcurrency(2)).rejects.toThrow("a second concurrency limit");
  await expect(queue.setGlobalRateLimit(5, 2_000)).rejects.toThrow("a second rate limit");
  const stored = await mesh.http.expectOk("GET", `/queues/${name}`);
  expect(stored).toMatchObject({ paused: true, concurrency: 1, rate: { count: 5, perMs: 1_000 } });
  expect(stored).not.toHaveProperty("onlyFor");
});

test("BullMQ changes the whole queue's settings if it has only jobs", async () => {
  await add("bullmq");
  await restrictQueue();

  await queue.resume();
  await queue.setGlobalConcurrency(2);
  await queue.removeGlobalRateLimit();

  const stored = await mesh.http.expectOk("GET", `/queues/${name}`);
  expect(stored).toMatchObject({ paused: false, concurrency: 2, rate: null });
});

test("obliterate keeps the settings and variables that other work needs", async () => {
  await add("native");
  await mesh.http.expectOk("PUT", `/queues/${name}`, { rate: { count: 5, perMs: 1_000 } });
  await mesh.http.expectOk("POST", `/queues/${name}/pause`);
  await evaluate(`variables.set("${name}", "cursor", "7")`);
  await queue.setGlobalConcurrency(1);

  await queue.obliterate();

  expect(await mesh.http.expectOk("GET", `/queues/${name}`)).toMatchObject({
    paused: true,
    rate: { count: 5 },
    concurrency: null,
  });
  expect(await evaluate(`variables.get("${name}", "cursor")`)).toBe("7");
});

test("obliterate lifts its own pause from a queue that has other work", async () => {
  await add("native");

  await queue.obliterate();

  expect(await queue.isPaused()).toBe(false);
});
