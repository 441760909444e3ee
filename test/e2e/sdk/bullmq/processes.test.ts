// Runs BullMQ applications as processes, on the built package and a mesh that requires TLS and a token.
import { spawn } from "node:child_process";
import { mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { afterAll, beforeAll, expect, onTestFinished, test } from "vitest";
import {
  buildCli,
  packageRoot,
  plainEnvironment,
  waitForExit,
} from "../../../support/built-cli.js";
import { TestCertificates } from "../../../support/certificates.js";
import { RedisServer } from "../../../support/redis-server.js";
import { startMesh, type TestMesh } from "../../../support/start-mesh.js";
import { TestTokens } from "../../../support/tokens.js";

const REGISTER = "taskmesh/bullmq/register";
const PROCESSOR = `
import { Queue } from "bullmq";
export default async ({ queueName, data: { connection } }) => {
  const queue = new Queue(queueName + "-next", { connection });
  await queue.add("next", {}).finally(() => queue.close());
};`;

const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-bullmq-"));
const tokens = new TestTokens();
let certificates: TestCertificates;
let mesh: TestMesh;
let redis: RedisServer;
let runs = 0;

beforeAll(async () => {
  buildCli();
  const owners = [{ role: "node", id: "n1" }, { role: "gateway" }, { role: "client" }] as const;
  certificates = await TestCertificates.create("test", owners);
  [mesh, redis] = await Promise.all([
    startMesh({ nodes: 1, tokens, certificates }),
    RedisServer.start(),
  ]);
  mkdirSync(path.join(folder, "node_modules"));
  symlinkSync(packageRoot, path.join(folder, "node_modules/taskmesh"));
  for (const name of ["node_modules/bullmq", "node_modules/@nestjs"])
    symlinkSync(path.join(packageRoot, name), path.join(folder, name));
  writeFileSync(path.join(folder, "processor.mjs"), PROCESSOR);
  writeFileSync(path.join(folder, "token"), tokens.admin, { mode: 0o600 });
}, 300_000);

afterAll(async () => {
  await Promise.all([mesh.close(), redis.stop()]);
  tokens.remove();
  certificates.remove();
  rmSync(folder, { recursive: true });
});

function meshEnvironment(): NodeJS.ProcessEnv {
  return {
    TASKMESH_NODES: mesh.addressOf("n1"),
    TASKMESH_TOKEN_FILE: "token",
    TASKMESH_TLS_FOLDER: certificates.folder,
  };
}

/** Runs the body of an async function, and returns its result and whether it wrote to the application's Redis. */
async function run(
  body: string,
  flags: string[] = [],
  env: NodeJS.ProcessEnv = {},
  extension = "mjs",
) {
  const name = `app-${(runs += 1)}`;
  const options = {
    nodes: mesh.addressOf("n1"),
    token: { file: "token" },
    tls: certificates.folder,
    timeoutMs: 60_000,
  };
  const names = "{ Queue, QueueEvents, Worker, setDefaultBackendFactory }";
  const source = `
    ${extension === "mjs" ? `import ${names} from "bullmq"` : `const ${names} = require("bullmq")`};
    const name = "${name}", connection = { host: "127.0.0.1", port: ${redis.port} };
    const backend = async (extra) =>
      (await import("taskmesh/bullmq")).taskmeshBackend({ ...${JSON.stringify(options)}, ...extra });
    async function addFromSandbox(options, { factory } = {}) {
      const worker = new Worker(name, process.cwd() + "/processor.mjs", { connection, ...options }, factory);
      void new Queue(name, { connection }, factory).add("first", { connection });
      const { failedReason } = await new Promise((end) => worker.on("completed", end).on("failed", end));
      await worker.close();
      return failedReason ?? new Queue(name + "-next", { connection }).count();
    }
    (async () => { ${body} })().then((result) => process.stdout.write(JSON.stringify(result), () => process.exit()));`;
  const file = path.join(folder, `${name}.${extension}`);
  writeFileSync(file, source);
  await redis.withClient((client) => client.flushall());
  const child = spawn(process.execPath, [...flags, file], {
    cwd: folder,
    env: plainEnvironment(env),
  });
  onTestFinished(() => void child.kill());
  const { code, stdout, stderr } = await waitForExit(child);
  if (code !== 0) throw new Error(stderr);
  const keys = await redis.withClient((client) => client.keys("*"));
  return { result: JSON.parse(stdout) as unknown, usesRedis: keys.length > 0 };
}

test.for([
  "{}",
  "{ workerForkOptions: { env: {}, execArgv: [], cwd: 'node_modules' } }",
  "{ useWorkerThreads: true }",
  "{ useWorkerThreads: true, workerThreadsOptions: { env: {}, execArgv: [] } }",
])("a sandbox with the options %s inherits the default backend", async (options) => {
  const body = `setDefaultBackendFactory(await backend()); return addFromSandbox(${options});`;
  expect(await run(body)).toEqual({ result: 1, usesRedis: false });
});

test("a sandbox stays on Redis if that is the default backend", async () => {
  expect(await run("return addFromSandbox({}, { factory: await backend() });")).toEqual({
    result: 1,
    usesRedis: true,
  });
});

test("a process fails if its worker's queue belongs to another application", async () => {
  const body = `
    const factory = await backend(), owner = new Queue(name, { connection }, factory);
    await owner.add("first", {}).finally(() => owner.close());
    new Worker(name, async () => {}, { connection: { port: 1 } }, factory).on("error", (error) => console.error(error.message));
    return new Promise(() => {});`;
  await expect(run(body)).rejects.toThrow(/^namespace is required[^\n]*belongs to the Redis.*\n$/);
});

test.for([
  ["--import", "mjs", "{ useWorkerThreads: true }"],
  ["--require", "cjs", "{ workerForkOptions: { env: {} } }"],
] as const)("%s switches an unchanged %s application", async ([flag, extension, options]) => {
  const outcome = await run(
    `return addFromSandbox(${options});`,
    [flag, REGISTER],
    meshEnvironment(),
    extension,
  );
  expect(outcome).toEqual({ result: 1, usesRedis: false });
});

test("NODE_OPTIONS switches a NestJS application with a sandboxed processor", async () => {
  const body = `
    const { BullModule, getQueueToken } = require("@nestjs/bullmq");
    const queues = [{ name, processors: [__dirname + "/processor.mjs"] }, { name: name + "-next" }];
    const root = { module: class {}, imports: [BullModule.forRoot({ connection }), BullModule.registerQueue(...queues)] };
    const app = await require("@nestjs/core").NestFactory.createApplicationContext(root, { logger: false });
    const job = await app.get(getQueueToken(name)).add("first", { connection });
    await job.waitUntilFinished(new (require("bullmq").QueueEvents)(name, { connection }));
    return app.get(getQueueToken(name + "-next")).count().finally(() => app.close());`;
  const env = {
    ...meshEnvironment(),
    TASKMESH_TOKEN_FILE: "",
    TASKMESH_TOKEN: tokens.admin,
    NODE_OPTIONS: `--import ${REGISTER}`,
  };
  expect(await run(body, [], env, "cjs")).toEqual({ result: 1, usesRedis: false });
});

test("the preload switches a second copy of BullMQ", async () => {
  const body = `
    for (const file of Object.keys(require.cache)) if (file.includes("/node_modules/bullmq/dist/")) delete require.cache[file];
    const copy = require("bullmq");
    const events = new copy.QueueEvents(name, { connection });
    new copy.Worker(name, async (job) => job.name, { connection });
    const jobs = [
      await new copy.Queue(name, { connection }).add(5, {}),
      (await new copy.FlowProducer({ connection }).add({ name: "flow", queueName: name })).job,
    ];
    return [copy.Queue === Queue, ...(await Promise.all(jobs.map((job) => job.waitUntilFinished(events))))];`;
  expect(await run(body, ["--import", REGISTER], meshEnvironment(), "cjs")).toEqual({
    result: [false, "5", "flow"],
    usesRedis: false,
  });
});

test.for(["localhost", ","])("the preload rejects TASKMESH_NODES=%s", async (nodes) => {
  await expect(
    run("new Queue(name, { connection });", ["--import", REGISTER], { TASKMESH_NODES: nodes }),
  ).rejects.toThrow(/TASKMESH_NODES.*must be host:port/);
});

test("unawaited log calls return the same results as on Redis", async () => {
  const body = `
    const queue = new Queue(name, { connection });
    const job = await queue.add("job", {});
    const log = (length, keep) => Array.from({ length }, (_, n) => queue.addJobLog(job.id, "row " + n, keep));
    const read = () => queue.getJobLogs(job.id);
    const calls = [
      ...log(250), job.updateProgress(1), ...log(3), read(), ...log(120, 300), ...log(2, 5), read(),
      ...log(2), job.clearLogs(), ...log(2), read(), ...log(2), queue.remove(job.id), ...log(2),
    ];
    return Promise.all(calls.map((call) => call.catch(({ message }) => message)));`;
  const { result } = await run(body);
  expect(await run(body, ["--import", REGISTER], meshEnvironment())).toEqual({
    result,
    usesRedis: false,
  });
});

test.each([
  { keepLogs: "1200", lines: 1_300, length: 100 },
  { keepLogs: 1e10, lines: 101, length: 60_000 },
])(
  "keepLogs: $keepLogs overrides the default limits of a log",
  async ({ keepLogs, lines, length }) => {
    const body = `
    const queue = new Queue(name, { connection });
    const job = await queue.add("job", {}, ${JSON.stringify({ keepLogs })});
    const counts = await Promise.all(Array.from({ length: ${lines} }, (_, n) => job.log(n + "€".repeat(${length}))));
    const { logs } = await queue.getJobLogs(job.id);
    return { counts, lines: logs.map((line) => [parseInt(line), line.length]) };`;
    const { result } = await run(body);
    expect(await run(body, ["--import", REGISTER], meshEnvironment())).toEqual({
      result,
      usesRedis: false,
    });
  },
);

test("merged progress updates each publish their event, in order", async () => {
  const body = `
    const queue = new Queue(name, { connection });
    const events = new QueueEvents(name, { connection, lastEventId: "0" });
    const seen = [];
    events.on("progress", ({ data }) => seen.push(data.row));
    const completed = new Promise((resolve) => events.once("completed", resolve));
    const { id } = await queue.add("job", {});
    new Worker(name, async (job) => {
      await Promise.all(Array.from({ length: 250 }, (_, row) => [job.log("row"), job.updateProgress({ row })]).flat());
    }, { connection });
    await completed;
    return { seen, progress: (await queue.getJob(id)).progress };`;
  expect((await run(body, ["--import", REGISTER], meshEnvironment())).result).toEqual({
    seen: Array.from({ length: 250 }, (_, row) => row),
    progress: { row: 249 },
  });
});
