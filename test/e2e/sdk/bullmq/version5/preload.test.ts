// Runs applications with the preload, next to different copies of BullMQ.
import { spawn } from "node:child_process";
import { cpSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { afterAll, beforeAll, expect, onTestFinished, test } from "vitest";
import {
  buildCli,
  packageRoot,
  plainEnvironment,
  waitForExit,
} from "../../../../support/built-cli.js";
import { RedisServer } from "../../../../support/redis-server.js";
import { startMesh, type TestMesh } from "../../../../support/start-mesh.js";
import { bundleBullmq } from "./bundle.js";

const PRELOAD = ["--import", "taskmesh/bullmq/register"];
const COMPAT = { TASKMESH_BULLMQ_COMPAT: "5" };
const BULLMQ_5 = path.join(packageRoot, "node_modules/bullmq5");

const root = mkdtempSync(path.join(tmpdir(), "taskmesh-bullmq5-"));
const bundles = { old: path.join(root, "old.cjs"), newest: path.join(root, "newest.cjs") };
let mesh: TestMesh;
let redis: RedisServer;

/** Installs the SDK as a copy, so that it finds only the application's own BullMQ. */
function install(topLevel: string): void {
  const modules = path.join(root, topLevel, "node_modules");
  for (const file of ["package.json", "dist/sdk"])
    cpSync(path.join(packageRoot, file), path.join(modules, "taskmesh", file), {
      recursive: true,
      filter: (name) => !name.endsWith(".d.ts"),
    });
  if (topLevel !== "none")
    symlinkSync(path.join(packageRoot, "node_modules", topLevel), path.join(modules, "bullmq"));
}

beforeAll(async () => {
  buildCli();
  for (const topLevel of ["bullmq", "bullmq5", "none"]) install(topLevel);
  await Promise.all([bundleBullmq("bullmq5", bundles.old), bundleBullmq("bullmq", bundles.newest)]);
  [mesh, redis] = await Promise.all([startMesh({ nodes: 1 }), RedisServer.start()]);
}, 300_000);

afterAll(async () => {
  await Promise.all([mesh.close(), redis.stop()]);
  rmSync(root, { recursive: true });
});

interface Setup {
  readonly topLevel?: string;
  readonly flags?: readonly string[];
  readonly env?: NodeJS.ProcessEnv;
}

/** Runs the body of an async function until the process exits. */
async function run(body: string, { topLevel = "bullmq", flags = PRELOAD, env }: Setup = {}) {
  const cwd = path.join(root, topLevel);
  writeFileSync(
    path.join(cwd, "app.cjs"),
    `const connection = { host: "127.0.0.1", port: ${redis.port} }, opened = [];
    const open = (Class, ...args) => opened[opened.push(new Class(...args, { connection })) - 1];
    (async () => { ${body} })()
      .finally(() => Promise.all(opened.map((one) => one.close())))
      .then((result) => console.log(JSON.stringify(result ?? null)));`,
  );
  await redis.withClient((client) => client.flushall());
  const child = spawn(process.execPath, [...flags, "app.cjs"], {
    cwd,
    env: plainEnvironment({
      TASKMESH_CONNECTION_STRING: `taskmesh://${mesh.addressOf("n1")}`,
      ...env,
    }),
  });
  onTestFinished(() => void child.kill());
  const { code, stdout, stderr } = await waitForExit(child);
  if (code !== 0) throw new Error(stderr);
  const counters = await redis.withClient((client) => client.keys("bull:*:id"));
  return {
    result: JSON.parse(stdout) as unknown,
    warnings: stderr.match(/(?<=Warning: ).*/g) ?? [],
    onRedis: counters.map((key) => key.split(":")[1]).sort(),
  };
}

test("the preload rejects a nested or bundled copy of BullMQ 5, unless its queue stays on Redis", async () => {
  const body = `
    const errors = [];
    for (const copy of [require(${JSON.stringify(BULLMQ_5)}), require(${JSON.stringify(bundles.old)})]) {
      class Own extends copy.Queue {}
      await open(Own, "wanted").add("job", {});
      await open(copy.FlowProducer).waitUntilReady();
      try { open(Own, "old"); } catch ({ message }) { errors.push(message); }
    }
    await open(require("bullmq").Queue, "new").add("job", {});
    return [typeof new Error().stack, ...errors];`;
  expect(await run(body, { env: { TASKMESH_BULLMQ_REDIS_QUEUES: "wanted" } })).toMatchObject({
    onRedis: ["wanted"],
    result: [
      "string",
      expect.stringContaining(`BullMQ 5.81.6 in ${BULLMQ_5} cannot use a mesh for the queue "old"`),
      expect.stringContaining(`bundled in ${bundles.old} cannot use a mesh`),
    ],
  });
});

test("the preload rejects a top-level BullMQ 5", async () => {
  const body = `open(require("bullmq").FlowProducer);`;
  await expect(run(body, { topLevel: "bullmq5", env: COMPAT })).rejects.toThrow(
    "cannot use a mesh for a flow producer",
  );
});

test("without a top-level BullMQ, the preload switches and extends a bundled one", async () => {
  const body = `
    const queue = open(require(${JSON.stringify(bundles.newest)}).Queue, "extended");
    await queue.add("job", {}, { repeat: { pattern: "0 0 1 1 *", key: "yearly" } });
    return queue.getRepeatableJobs();`;
  expect(await run(body, { topLevel: "none", env: COMPAT })).toMatchObject({
    result: [{ key: "yearly" }],
    onRedis: [],
    warnings: [],
  });
});

test("code can import the layer, and client does not keep the process alive", async () => {
  const body = `
    require("taskmesh/bullmq/compat");
    const { Queue, setDefaultBackendFactory } = require("bullmq");
    setDefaultBackendFactory(require("taskmesh/bullmq").taskmeshBackend());
    const queue = open(Queue, "imported");
    await queue.add("job", {}, { repeat: { pattern: "0 0 1 1 *" } });
    return [await queue.getJobSchedulersCount(), await (await queue.client).ping()];`;
  expect(await run(body, { flags: [] })).toEqual({
    result: [1, "PONG"],
    onRedis: [],
    warnings: [],
  });
});

test.for([
  ["installed", "bullmq"],
  ["bundled", bundles.newest],
])("named queues of the %s copy stay on Redis, with their flows", async ([kind, copy]) => {
  const body = `
    const { FlowProducer, Queue, Worker } = require(${JSON.stringify(copy)});
    const flows = open(FlowProducer);
    const flow = (parent, child) => ({ name: "parent", queueName: parent, children: [{ name: "child", queueName: child }] });
    const refusal = (call) => call.then(() => "added", ({ message }) => message);
    const { job } = await flows.add(flow("video", "audio files"));
    await flows.add(flow("${kind}", "${kind}"));
    const parent = { id: job.id, queue: job.queueQualifiedName };
    const queue = open(Queue, "${kind}");
    const refused = [
      await refusal(flows.add(flow("${kind}", "video"))),
      await refusal(queue.add("child", {}, { parent })),
      await refusal(queue.addBulk([{ name: "child", data: {}, opts: { parent } }])),
    ];
    const { children } = await flows.getFlow({ id: job.id, queueName: "video" });
    open(Worker, "audio files", async () => {});
    await new Promise((resolve) => open(Worker, "video", async () => {}).on("completed", resolve));
    await open(Queue, "video").upsertJobScheduler("yearly", { pattern: "0 0 1 1 *" });
    return { refused, children: children.length, count: await queue.count() };`;
  const env = { TASKMESH_BULLMQ_REDIS_QUEUES: "video, audio files" };
  const refusal: unknown = expect.stringContaining(`"video" on Redis and "${kind}" on the mesh`);
  expect(await run(body, { env })).toEqual({
    result: { refused: [refusal, refusal, refusal], children: 1, count: 2 },
    onRedis: ["audio files", "video"],
    warnings: [],
  });
});

test("a sandbox with its own environment inherits the layer and the queues on Redis", async () => {
  writeFileSync(
    path.join(root, "bullmq/processor.cjs"),
    `module.exports = async ({ data: connection }) => {
      const queue = new (require("bullmq").Queue)("video", { connection });
      return (await queue.add("job", {}, { repeat: { every: 1e9, key: "k" } }).finally(() => queue.close())).repeatJobKey;
    };`,
  );
  const body = `
    const { Queue, Worker } = require("bullmq");
    await open(Queue, "sandboxed").add("job", connection);
    const workerForkOptions = { env: {}, execArgv: [] };
    opened.push(new Worker("sandboxed", __dirname + "/processor.cjs", { connection, workerForkOptions }));
    const job = await new Promise((end) => opened.at(-1).on("completed", end).on("failed", end));
    return job.failedReason ?? job.returnvalue;`;
  const env = { ...COMPAT, TASKMESH_BULLMQ_REDIS_QUEUES: "video" };
  expect(await run(body, { env })).toEqual({ result: "k", onRedis: ["video"], warnings: [] });
});

test("a sandbox with its own environment inherits the namespace", async () => {
  writeFileSync(
    path.join(root, "bullmq/forwarder.cjs"),
    `module.exports = async () => {
      const queue = new (require("bullmq").Queue)("forwarded");
      await queue.add("job", {}).finally(() => queue.close());
    };`,
  );
  const count = `return open(require("bullmq").Queue, "forwarded").count();`;
  const body = `
    const { Queue, Worker } = require("bullmq");
    await open(Queue, "forwarding").add("job", {});
    opened.push(new Worker("forwarding", __dirname + "/forwarder.cjs", { connection, workerForkOptions: { env: {} } }));
    await new Promise((end) => opened.at(-1).on("completed", end).on("failed", end));
    ${count}`;
  const env = { TASKMESH_BULLMQ_NAMESPACE: "billing" };
  expect(await run(body, { env })).toMatchObject({ result: 1, onRedis: [], warnings: [] });
  expect(await run(count)).toMatchObject({ result: 0 });
});

test("a process is rejected for a queue that another has used with another database", async () => {
  const add = (connection: object, env = {}) => {
    const body = `
      opened.push(new (require("bullmq").Queue)("databases", { connection: ${JSON.stringify(connection)} }));
      return (await opened[0].add("job", {})).id;`;
    return run(body, { env });
  };
  await add({ host: "127.0.0.1" });
  await expect(add({ db: 1 })).rejects.toThrow("localhost:6379/0, not localhost:6379/1");
  expect(await add({ db: 1 }, { TASKMESH_BULLMQ_NAMESPACE: "_default" })).toMatchObject({
    result: "2",
  });
});

test.for([
  ["TASKMESH_BULLMQ_NAMESPACE", "my app"],
  ["TASKMESH_BULLMQ_COMPAT", "true"],
  ["TASKMESH_BULLMQ_REDIS_QUEUES", "bull:video"],
] as const)("the preload rejects %s=%s", async ([name, value]) => {
  const body = `open(require("bullmq").Queue, "any");`;
  await expect(run(body, { env: { [name]: value } })).rejects.toThrow(`${name} must be`);
});
