// Restores a running mesh's backup as a copy into meshes from `init`, and gets deleted queues back from the copy. The
// tests run in order.
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readdirSync, readFileSync, rmSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import path from "node:path";
import { Queue, Worker } from "bullmq";
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from "vitest";
import { peekIdentity } from "../../../src/raft/index.js";
import { taskmeshBackend } from "../../../src/sdk/bullmq/index.js";
import { type Client, connect } from "../../../src/sdk/client/index.js";
import { createWorker } from "../../../src/sdk/worker/index.js";
import { newToken } from "../../../src/security/access/access-token.js";
import {
  buildCli,
  cli,
  packageRoot,
  plainEnvironment,
  waitForExit,
} from "../../support/built-cli.js";
import { LoopbackMesh, outputOf } from "../../support/cli/loopback-mesh.js";
import { callMesh } from "../../support/mesh-calls.js";
import { RedisServer } from "../../support/redis-server.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { TestTokens } from "../../support/tokens.js";
import { waitFor } from "../../support/wait-for.js";

const HOUR_MS = 3_600_000;
const TIMEOUT_MS = 60_000;
const HOSTS = ["127.0.0.2", "127.0.0.3", "127.0.0.4"];
const NO_CONNECTION = {};

describe.skipIf(process.platform !== "linux")("a copy (127.0.0.2 needs Linux)", () => {
  const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-copy-"));
  const backup = path.join(folder, "backup.tgz");
  const tokens = new TestTokens();
  const logged = newToken();
  const cleanups: (() => unknown)[] = [];
  let production: TestMesh;
  let productionString: string;
  let original: Client;
  let staging: LoopbackMesh;
  let copy: Client;
  /** The tasks that must not run while the copy is paused. */
  const ids = { running: "", delayed: "", suspended: "", builtin: "", held: "" };

  const stringOf = (mesh: LoopbackMesh) => mesh.read("init/application/connection-string.txt");
  const onProduction = (...args: string[]) =>
    cli(args, {
      ...{ TASKMESH_DATA: production.config.nodes.dataDir, TASKMESH_MESH: "test" },
      ...{ REDIS_URL: production.redis.url },
    });

  function jobsOf(connectionString: string) {
    const backend = taskmeshBackend({ connectionString, timeoutMs: TIMEOUT_MS });
    const queue = new Queue("jobs", { connection: NO_CONNECTION }, backend);
    cleanups.push(() => queue.close());
    return queue;
  }

  async function statusesIn(client: Client) {
    const entries = Object.entries(ids).map(async ([name, id]) => [
      name,
      (await client.get(id)).status,
    ]);
    return Object.fromEntries(await Promise.all(entries)) as Record<string, string>;
  }

  beforeAll(async () => {
    buildCli();
    production = await startMesh({ tokens, raft: { tickMs: 100 }, worker: { leaseMs: 60_000 } });
    cleanups.push(() => production.close());
    productionString = `taskmesh://:${tokens.admin}@${production.addressOf("n1")}`;
    original = await connect({ connectionString: productionString, timeoutMs: TIMEOUT_MS });
    cleanups.push(() => original.close());
    const createdAt = new Date().toISOString();
    const token = { ...logged.record, name: "shop", roles: ["admin"], createdAt, expiresAt: "" };
    await callMesh(production, "addToken", { token });

    const worker = createWorker({
      ...{ connectionString: productionString, stopGraceMs: 0 },
      handlers: {
        work: (task, ctx) =>
          task.queue === "suspended" ? ctx.waitForEvent("go") : once(ctx.signal, "abort"),
      },
    });
    await worker.start();
    cleanups.push(() => worker.stop());
    const submit = async (queue: string, type = "work", options = {}) =>
      (await original.submit(type, queue, { queue, ...options })).id;
    await original.queues.pause("held");
    ids.held = await submit("held");
    ids.running = await submit("running");
    ids.suspended = await submit("suspended");
    for (const to of ["ada", "bob"])
      await original.submit("work", { to }, { queue: "mail", priority: 7, delayMs: HOUR_MS });
    const hasStatus = async (id: string, status: string) =>
      (await original.get(id)).status === status;
    await waitFor("a task runs", () => hasStatus(ids.running, "running"));
    await waitFor("a task is suspended", () => hasStatus(ids.suspended, "scheduled"));
    // The queues above are in the snapshot, and the others only in the log.
    for (const node of production.nodes.values()) await node.raft.takeSnapshot();
    ids.delayed = await submit("delayed", "work", { delayMs: HOUR_MS });
    ids.builtin = await submit("builtin", "process", { delayMs: HOUR_MS });
    const jobs = jobsOf(productionString);
    await jobs.add("waiting", { n: 1 });
    await jobs.add("delayed", { n: 2 }, { delay: HOUR_MS });
    await jobs.upsertJobScheduler("often", { every: 1_000 });
    await original.schedules.put("tick", {
      everyMs: 1_000,
      task: { type: "process", queue: "ticks" },
    });
    await original.schedules.put("off", {
      everyMs: 1_000,
      paused: true,
      task: { type: "process" },
    });
    await outputOf(onProduction("backup", backup, "--id", await production.leader()));
    await worker.stop();
    await original.schedules.delete("tick");
  });
  afterAll(async () => {
    for (const cleanup of cleanups.reverse()) await cleanup();
    tokens.remove();
    rmSync(folder, { recursive: true, force: true });
  });

  test("is rejected in the original's data directory or Redis", async () => {
    const nodesDir = path.join(production.config.nodes.dataDir, "nodes");
    const disks = readdirSync(nodesDir);
    const inData = await onProduction("restore", backup, "--copy", "--yes", "--id", "other");
    expect([inData.code, inData.stderr]).toEqual([
      1,
      expect.stringContaining("own data directory"),
    ]);
    expect(readdirSync(nodesDir)).toEqual(disks);

    const data = path.join(folder, "data");
    for (const name of ["test", "staging"]) {
      const env = { TASKMESH_DATA: data, TASKMESH_MESH: name, REDIS_URL: production.redis.url };
      const inRedis = await cli(["restore", backup, "--copy", "--yes"], env);
      expect([inRedis.code, inRedis.stderr]).toEqual([1, expect.stringContaining("its own Redis")]);
    }
    const env = { TASKMESH_DATA: data, REDIS_URL: "redis://127.0.0.1:1" };
    const unchecked = await cli(["restore", backup, "--copy", "--yes"], env);
    expect([unchecked.code, unchecked.stderr]).toEqual([
      1,
      expect.stringContaining("cannot be checked"),
    ]);
    expect(readdirSync(path.join(data, "nodes"))).toEqual([]);
  });

  test("is what a plain restore on another machine suggests", async () => {
    const { code, stderr } = await cli(["restore", backup, "--data", path.join(folder, "data")]);

    expect([code, stderr]).toEqual([1, expect.stringContaining("add --copy")]);
  });

  test("replaces a mesh of three machines, which keeps its tokens and contacts no old member", async () => {
    const redis = await RedisServer.start();
    cleanups.push(() => redis.stop());
    staging = await LoopbackMesh.create({
      redisUrl: redis.url,
      name: "staging",
      hosts: HOSTS,
      settings: { "worker.builtinTypes": true },
    });
    cleanups.push(() => staging.remove());
    await staging.start();
    const own = await outputOf(staging.admin("tokens", "add", "tester", "--role", "read"));
    await staging.stop();
    // A listener takes the place of one member. Only the copy uses TLS, whose first byte is 0x16.
    await production.stopNode("n3");
    let connections = 0;
    const listener = createServer((socket) => {
      socket
        .on("error", () => undefined)
        .once("data", (data) => (connections += Number(data[0] === 0x16)));
    });
    await once(
      listener.listen(Number(production.addressOf("n3").split(":")[1]), "127.0.0.1"),
      "listening",
    );
    onTestFinished(() => void listener.close());

    const output = await staging.restore("n2", backup, "--copy");

    expect(output).toContain("taskmesh resume-copy");
    expect(connections).toBe(0);
    const identity = await peekIdentity(staging.pathOf("n1/data/nodes/n1"));
    const { meshId } = await callMesh(production, "getCluster", { withoutCounts: true });
    expect([identity?.meshId, ...(identity?.supersedes ?? [])]).not.toContain(meshId);
    expect(await staging.verdictsOn(own)).toEqual(["accepted"]);
    expect(await staging.verdictsOn(logged.token)).toEqual(["rejected"]);
    expect(await original.queues.get("running")).toMatchObject({ paused: false });
  });

  test("runs nothing until it is resumed, and says why", async () => {
    onTestFinished(() => staging.stop());
    const connectionString = stringOf(staging);
    copy = await connect({ connectionString, timeoutMs: TIMEOUT_MS });
    cleanups.push(() => copy.close());
    const ran = new Set<string>();
    const worker = createWorker({
      connectionString,
      handlers: { work: ({ queue }) => void ran.add(queue) },
    });
    await worker.start();
    onTestFinished(() => worker.stop());
    const backend = taskmeshBackend({ connectionString, timeoutMs: TIMEOUT_MS });
    const process = ({ name }: { name: string }) => Promise.resolve(void ran.add(`job ${name}`));
    const jobWorker = new Worker("jobs", process, { connection: NO_CONNECTION }, backend);
    onTestFinished(() => jobWorker.close());
    await jobWorker.waitUntilReady();
    for (const id of [ids.delayed, ids.builtin]) await copy.edit(id, { delayMs: 0 });
    await copy.sendEvent(ids.suspended, "go");
    const tick = { everyMs: 1_000, task: { type: "process", queue: "ticks" } };
    const { fired } = await copy.schedules.put("tick", tick);

    const pending = Object.fromEntries(Object.keys(ids).map((name) => [name, "pending"]));
    await expect.poll(() => statusesIn(copy)).toEqual(pending);
    await (await copy.submit("work", null, { queue: "new", delayMs: 2_000 })).result();
    expect([[...ran], await statusesIn(copy)]).toEqual([["new"], pending]);
    expect(await copy.schedules.get("tick")).toMatchObject({ paused: true, fired });
    expect(await outputOf(staging.admin("why", ids.running))).toContain("restored as a copy");
    expect(await outputOf(staging.admin("queues"))).toContain("taskmesh resume-copy");

    await waitFor("the copy is resumed", () => outputOf(staging.admin("resume-copy")));

    const done = Object.fromEntries(Object.keys(ids).map((name) => [name, "completed"]));
    await expect.poll(() => statusesIn(copy)).toEqual({ ...done, held: "pending" });
    await expect.poll(() => [...ran]).toEqual(expect.arrayContaining(["job waiting", "job often"]));
    await expect.poll(async () => (await copy.schedules.get("tick")).fired).toBeGreaterThan(fired);
    expect((await copy.schedules.get("off")).paused).toBe(true);
    expect(await outputOf(staging.admin("queues"))).not.toContain("resume-copy");
  });

  test("on one machine gives deleted queues back, and the original keeps its later changes", async () => {
    const jobs = jobsOf(productionString);
    await jobs.obliterate({ force: true });
    // This job takes the ID of the first old one.
    await jobs.add("new", { n: 3 });
    for await (const { id } of original.list({ queue: "mail" })) {
      await original.cancel(id);
      await original.delete(id);
    }
    const later = await original.submit("work", null, { queue: "delayed", delayMs: HOUR_MS });
    const single = await LoopbackMesh.create({ name: "rescue", hosts: ["127.0.0.5"] });
    onTestFinished(() => single.remove());
    await single.restore("n1", backup, "--copy");

    const page = readFileSync(path.join(packageRoot, "docs/operations/backup.md"), "utf8");
    const script = /```js\n(.*?)```/s.exec(page)?.[1] ?? "";
    const env = plainEnvironment({ COPY: stringOf(single), PRODUCTION: productionString });
    for (let run = 0; run < 2; run += 1)
      await outputOf(
        waitForExit(
          spawn(process.execPath, ["--input-type=module", "-e", script], { cwd: packageRoot, env }),
        ),
      );
    const mail = [];
    for await (const task of original.list({ queue: "mail", order: "oldest" })) mail.push(task);
    expect(mail).toMatchObject(
      ["ada", "bob"].map((to) => ({ data: { to }, priority: 7, status: "scheduled" })),
    );

    const scratch = await RedisServer.start();
    onTestFinished(() => scratch.stop());
    const source = [
      "--connection-string",
      stringOf(single),
      "--url",
      `https://127.0.0.5:${single.gatewayPort}`,
    ];
    await outputOf(cli(["export", "bullmq", scratch.url, "--namespace", "_default", ...source]));
    const target = ["--connection-string", productionString, "--url", production.http.url];
    const selection = [
      "--queue",
      "jobs",
      "--backend",
      "--drain",
      "--namespace",
      "_default",
      ...target,
    ];
    const imported = await cli(["import", "bullmq", scratch.url, ...selection]);
    expect(imported).toMatchObject({
      code: 1,
      stdout: expect.stringMatching(/left +1 job/) as string,
    });
    expect((await jobs.getJob("1"))?.data).toEqual({ n: 3 });
    expect(await (await jobs.getJob("2"))?.getState()).toBe("delayed");
    expect(await jobs.getJobSchedulers()).toMatchObject([{ key: "often" }]);
    expect(await jobs.isPaused()).toBe(false);
    expect((await original.get(later.id)).status).toBe("scheduled");

    const connection = { url: scratch.url };
    const rest = new Queue("jobs", { connection });
    onTestFinished(() => rest.close());
    await rest.resume();
    const ran: unknown[] = [];
    const worker = new Worker("jobs", ({ data }) => Promise.resolve(ran.push(data)), {
      connection,
    });
    onTestFinished(() => worker.close());
    await expect.poll(() => ran).toEqual([{ n: 1 }]);
  });
});
