// Tests values of the largest size, for BullMQ and for native tasks, on processes with TLS and encryption.
import { createHash } from "node:crypto";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { setDefaultBackendFactory } from "bullmq";
import { Redis } from "ioredis";
import { type Client, createClient } from "taskmesh/client";
import { createWorker, workflow } from "taskmesh/worker";
import { afterAll, beforeAll, expect, onTestFinished, test } from "vitest";
import { residentMemory } from "../../../../bench/measuring/process-memory.js";
import { MAX_VALUE_BYTES } from "../../../../src/contract/input/value-limits.js";
import { SUPPORTED_VERSION } from "../../../../src/queue/state/mesh-version.js";
import { meshQueueName, taskmeshBackend } from "../../../../src/sdk/bullmq/index.js";
import { newKey, updateKeyFile } from "../../../../src/security/encryption/key-file.js";
import { MeshProcess } from "../../../support/mesh-process.js";
import { RedisServer } from "../../../support/redis-server.js";
import { waitFor } from "../../../support/wait-for.js";
import { Application, waitForCounts } from "./application.js";

const TIMEOUT_MS = 300_000;
/** The memory that a node may use with these values. */
const NODE_LIMIT_MB = 1_536;
const TOO_LARGE = /the maximum is 16777216: store it elsewhere and use a reference/;

const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-large-"));
let mesh: MeshProcess;
let redis: RedisServer;
let client: Client;

beforeAll(async () => {
  const keysFile = path.join(folder, "keys.json");
  updateKeyFile(keysFile, () => [newKey(Date.now())]);
  const config = { encryption: { keysFile }, raft: { snapshotEveryBytes: MAX_VALUE_BYTES } };
  [mesh, redis] = await Promise.all([
    MeshProcess.start({ tls: true, config }),
    RedisServer.start(),
  ]);
  await waitFor("the mesh is upgraded", () => mesh.http.supportsVersion(SUPPORTED_VERSION));
  client = createClient(connection());
}, TIMEOUT_MS);

afterAll(async () => {
  setDefaultBackendFactory(undefined);
  await client.close();
  await Promise.all([mesh.close(), redis.stop()]);
  rmSync(folder, { recursive: true, force: true });
});

function connection() {
  const nodes = mesh.ports.slice(1).map((port) => `127.0.0.1:${port}`);
  return { nodes, ...mesh.credentials, timeoutMs: TIMEOUT_MS };
}

/** Its JSON has exactly the maximum size. */
const largest = (letter: string): string => letter.repeat(MAX_VALUE_BYTES - 2);

/** Keeps large values out of the output of a failed test. */
const digestOf = (value: unknown): string =>
  createHash("sha1").update(JSON.stringify(value)).digest("hex");

function open(name: string, backend: "mesh" | "Redis"): Application {
  setDefaultBackendFactory(backend === "mesh" ? taskmeshBackend(connection()) : undefined);
  const app = new Application(name, { host: "127.0.0.1", port: redis.port });
  onTestFinished(() => app.close());
  return app;
}

async function startWorker(handlers: Parameters<typeof createWorker>[0]["handlers"]) {
  const { timeoutMs: _, ...options } = connection();
  const worker = createWorker({ ...options, handlers, concurrency: 10 });
  onTestFinished(() => worker.stop());
  await worker.start();
}

/** Fails the test if there is an election before it ends, or if a node has used too much memory. */
async function expectStableNodes(): Promise<() => Promise<void>> {
  const { term } = await mesh.http.cluster();
  return async () => {
    expect((await mesh.http.cluster()).term).toBe(term);
    for (const id of process.platform === "linux" ? mesh.nodeIds : [])
      expect(residentMemory(mesh.nodePid(id)).peak).toBeLessThan(NODE_LIMIT_MB);
  };
}

const BACKENDS = ["Redis", "mesh"] as const;

// Redis only shows that BullMQ runs this program, which needs no load.
test.for([
  ["Redis", 2],
  ["mesh", 10],
] as const)(
  "on %s, %i jobs with the largest data and results run once and report their results",
  { timeout: TIMEOUT_MS },
  async ([backend, count]) => {
    const checkNodes = await expectStableNodes();
    const app = open("ten", backend);
    const [queue, events] = [app.queue(), await app.events()];
    const letters = Array.from("abcdefghij").slice(0, count);
    const results = new Map<string, string>();
    events.on("completed", ({ jobId, returnvalue }) => results.set(jobId, digestOf(returnvalue)));
    const started: string[] = [];
    app.worker(
      ({ name, data }) => {
        started.push(name);
        return Promise.resolve(String(data).toUpperCase());
      },
      { concurrency: 10 },
    );

    await queue.addBulk(
      letters.map((name) => ({
        name,
        data: largest(name),
        opts: { jobId: name, removeOnComplete: true },
      })),
    );

    await waitFor("every job has completed", () => results.size === letters.length, TIMEOUT_MS);
    expect(Object.fromEntries(results)).toEqual(
      Object.fromEntries(letters.map((id) => [id, digestOf(largest(id.toUpperCase()))])),
    );
    expect([started.toSorted(), app.errors]).toEqual([letters, []]);
    await checkNodes();
  },
);

test.for(BACKENDS)(
  "on %s, updates, flows and waitUntilFinished carry the largest values",
  { timeout: TIMEOUT_MS },
  async (backend) => {
    const app = open("flow", backend);
    const [queue, events] = [app.queue(), await app.events()];
    const child = {
      name: "child",
      queueName: "flow",
      data: largest("a"),
      opts: { jobId: "child" },
    };
    const { job: parent } = await app
      .flows()
      .add({ name: "parent", queueName: "flow", data: largest("p"), children: [child] });
    await (await queue.getJob("child"))?.updateData(largest("b"));
    const finished = parent.waitUntilFinished(events);
    const seen: string[] = [];

    app.worker(async (job) => {
      seen.push(digestOf(job.data));
      if (job.name === "parent") return Object.values(await job.getChildrenValues())[0] as unknown;
      await job.updateData(largest("c"));
      return largest("r");
    });

    expect(digestOf(await finished)).toBe(digestOf(largest("r")));
    const stored = await queue.getJob("child");
    expect([...seen, digestOf(stored?.data), digestOf(stored?.returnvalue)]).toEqual(
      Array.from("bpcr", (letter) => digestOf(largest(letter))),
    );
    const deduplication = { id: "one", keepLastIfActive: true };
    await queue.add("deduplicated", largest("d"), { deduplication, delay: TIMEOUT_MS });
    expect(app.errors).toEqual([]);
  },
);

test("a list omits large values, and reading a task returns them", async () => {
  const app = open("listed", "mesh");
  const worker = app.worker(({ data }) => Promise.resolve(data));
  const data = "x".repeat(2_000_000);
  await Promise.all([once(worker, "completed"), app.queue().add("large", data)]);
  await Promise.all([once(worker, "completed"), app.queue().add("small", "y")]);
  await waitForCounts(app.queue(), { completed: 2 });

  const [small, large] = await mesh.http.tasksOf(meshQueueName("listed"));

  expect(small).toMatchObject({ result: "y", job: { data: "y" } });
  expect(small).not.toHaveProperty("valuesOmitted");
  expect(large).toMatchObject({ data: "(omitted)", result: "(omitted)", valuesOmitted: true });
  expect(large).toMatchObject({ job: { name: "large", id: "1" } });
  expect(digestOf((await mesh.http.task(large.id)).result)).toBe(digestOf(data));
});

test("a result over the limit fails its job once", { timeout: TIMEOUT_MS }, async () => {
  const app = open("oversized", "mesh");
  const queue = app.queue();
  let runs = 0;
  app.worker(() => Promise.resolve(`${largest("x")}${(runs += 1)}`));

  const { id = "" } = await queue.add("job", {}, { attempts: 3 });

  await waitForCounts(queue, { failed: 1 });
  expect((await queue.getJob(id))?.failedReason).toMatch(TOO_LARGE);
  expect(runs).toBe(1);
});

test("a call with oversized data changes nothing, and names the job", async () => {
  const app = open("oversized-data", "mesh");
  const queue = app.queue();
  const [small, large] = [
    { name: "small", data: {} },
    { name: "large", data: `${largest("x")}x` },
  ];
  const inQueue = <Job extends object>(job: Job) => ({ ...job, queueName: queue.name });
  const message = /data of the job "large" has 16777217 bytes of JSON; the maximum is 16777216/;

  await expect(queue.addBulk([small, large])).rejects.toThrow(message);
  const flow = app.flows().add({ ...inQueue(small), children: [inQueue(large)] });
  await expect(flow).rejects.toThrow(message);

  expect(await queue.count()).toBe(0);
  const job = await queue.add(small.name, small.data, { jobId: "large" });
  await expect(job.updateData(large.data)).rejects.toThrow(message);
  for (const progress of ["x".repeat(2 ** 20), { rows: Array(90_000).fill({ a: "b" }) }]) {
    await expect(job.updateProgress(progress)).rejects.toThrow(
      /progress of the job "large" has \d+ bytes .* escapes; the maximum is 1048576/,
    );
  }
});

test("data that is too large only with its escapes is rejected with that reason", async () => {
  const queue = open("escaped", "mesh").queue();
  const quoted = Array.from({ length: MAX_VALUE_BYTES / 2 ** 3 + 2 ** 20 }, () => "ab");
  const unusual = { name: "unusual", data: ["\ud83d", quoted] };

  await expect(queue.addBulk([{ name: "small", data: {} }, unusual])).rejects.toThrow(
    /data of the job "unusual", which is stored as a string because .* a lone surrogate/,
  );
  await expect(
    queue.upsertJobScheduler("nightly", { every: 1_000 }, { data: quoted }),
  ).rejects.toThrow(/data of the scheduler "nightly", which is stored as a string, has \d+ bytes/);

  expect([await queue.count(), await queue.getJobSchedulers()]).toEqual([0, []]);
});

test("an operator's limit applies to a job's data", { timeout: TIMEOUT_MS }, async () => {
  const limited = await MeshProcess.start({ nodes: 1, config: { limits: { bodyBytes: 2 ** 21 } } });
  onTestFinished(() => limited.close());
  await waitFor("the mesh is upgraded", () => limited.http.supportsVersion(SUPPORTED_VERSION));
  setDefaultBackendFactory(taskmeshBackend({ nodes: [`127.0.0.1:${limited.ports[1]}`] }));
  const app = new Application("limited", { host: "127.0.0.1", port: redis.port });
  onTestFinished(() => app.close());

  await app.queue().add("job", "x".repeat(2_000_000));
  await expect(app.queue().add("job", "x".repeat(2 ** 21))).rejects.toThrow("2097152 bytes");
});

test("ten native tasks with the largest results run once", { timeout: TIMEOUT_MS }, async () => {
  const checkNodes = await expectStableNodes();
  let runs = 0;
  await startWorker({
    produce: () => {
      runs += 1;
      return largest("n");
    },
  });

  const tasks = await Promise.all(Array.from({ length: 10 }, () => client.submit("produce")));

  for (const task of tasks) expect(digestOf(await task.result())).toBe(digestOf(largest("n")));
  expect(runs).toBe(10);
  await checkNodes();
});

test("a native result or step value over the limit fails its task once", async () => {
  const oversized = (): string => `${largest("x")}x`;
  await startWorker({ oversized, step: workflow((_, ctx) => ctx.step("large", oversized)) });

  for (const type of ["oversized", "step"]) {
    const { id } = await client.submit(type);
    const task = await mesh.http.waitUntilFinished(id);
    expect(task).toMatchObject({ status: "dead", attempts: 1 });
    expect(task.error?.message).toMatch(TOO_LARGE);
  }
});

test(
  "a workflow replays the largest step and child result after Redis is rebuilt",
  { timeout: TIMEOUT_MS },
  async () => {
    const handlers = {
      child: () => largest("c"),
      parent: workflow(async (_, ctx) => {
        const values = [await ctx.step("own", () => largest("s")), await ctx.invoke("child")];
        await ctx.waitForEvent("continue");
        return values.map(digestOf);
      }),
    };
    const { timeoutMs: _, ...options } = connection();
    const first = createWorker({ ...options, handlers });
    onTestFinished(() => first.stop());
    await first.start();
    const task = await client.submit("parent");
    const isWaiting = async () => (await client.get(task.id)).waitingFor === "event";
    await waitFor("the workflow waits for its event", isWaiting, TIMEOUT_MS);
    await first.stop();

    const meshRedis = new Redis(mesh.redis().url);
    await meshRedis.flushall().finally(() => meshRedis.disconnect());
    const sendEvent = () => mesh.http.expectOk("POST", `/tasks/${task.id}/events/continue`);
    await waitFor("the rebuilt Redis accepts the event", sendEvent, TIMEOUT_MS);
    await startWorker(handlers);

    expect(await task.result()).toEqual([largest("s"), largest("c")].map(digestOf));
  },
);
