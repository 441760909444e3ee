// Runs "Add meshes" of the scaling guide as printed: two meshes from `init` on one Redis Cluster, and one application.
import { mkdirSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { afterAll, beforeAll, expect, onTestFinished, test } from "vitest";
import { connect } from "taskmesh/client";
import { createWorker, defineTasks, task } from "taskmesh/worker";
import { buildCli, cli, packageRoot, startCli, waitForExit } from "../../support/built-cli.js";
import { freePorts } from "../../support/free-ports.js";
import { keyCount, RedisCluster } from "../../support/redis-cluster.js";
import { waitFor } from "../../support/wait-for.js";
import { codeBlocks } from "./code-blocks.js";
import { ShellCommand } from "./shell-command.js";

const PAGE = "operations/scaling.md";
const MESHES = ["shop", "billing"] as const;
type Mesh = (typeof MESHES)[number];

const project = mkdtempSync(path.join(tmpdir(), "taskmesh-two-meshes-"));
const cleanups: (() => unknown)[] = [];
const connectionStrings = { shop: "", billing: "" };
let cluster: RedisCluster;

beforeAll(async () => {
  buildCli();
  cluster = await RedisCluster.start();
  cleanups.push(() => cluster.stop());
  await Promise.all(MESHES.map(startMesh));
  const modules = path.join(project, "node_modules");
  mkdirSync(modules);
  symlinkSync(packageRoot, path.join(modules, "taskmesh"));
  symlinkSync(path.join(packageRoot, "node_modules/bullmq"), path.join(modules, "bullmq"));
  for (const code of codeBlocks(PAGE, "js")) {
    const [, file] = /^\/\/ (\S+)\n/.exec(code) ?? [];
    if (file !== undefined) write(file, code);
  }
}, 180_000);

afterAll(async () => {
  for (const cleanup of cleanups.toReversed()) await cleanup();
  rmSync(project, { recursive: true, force: true, maxRetries: 5 });
}, 60_000);

/** Runs the page's `init` command for one machine, and starts that machine on free ports. */
async function startMesh(mesh: Mesh): Promise<void> {
  const command = new RegExp(`^taskmesh init (?:\\w+ )+(--mesh ${mesh} .*)$`, "m");
  const [, flags = ""] = command.exec(codeBlocks(PAGE, "sh").join("")) ?? [];
  const folder = path.join(project, mesh);
  const args = flags
    .split(" ")
    .map((arg) => (arg.startsWith("redis://") ? cluster.primary(1).url : arg))
    .map((arg, at, all) => (all[at - 1] === "--out" ? path.join(project, arg) : arg));
  expect(await cli(["init", "127.0.0.1", ...args])).toMatchObject({ code: 0 });

  const [grpcPort, gatewayPort, metricsPort] = (await freePorts(3)).map(String);
  const server = startCli(["server", "--config", path.join(folder, "n1/cluster.config.json")], {
    TASKMESH_GRPC_PORT: grpcPort,
    TASKMESH_GATEWAY_PORT: gatewayPort,
    TASKMESH_METRICS_PORT: metricsPort,
  });
  const exited = waitForExit(server);
  cleanups.push(() => server.kill() && exited);
  const text = readFileSync(path.join(folder, "application/connection-string.txt"), "utf8");
  connectionStrings[mesh] = text.trim().replace(":50051", `:${grpcPort}`);
  await waitFor(`the mesh ${mesh} responds`, () => jobsOn(mesh), 120_000);
}

/** Each task as "queue status". */
async function jobsOn(mesh: Mesh, ...queues: string[]): Promise<string[]> {
  const client = await connect({ connectionString: connectionStrings[mesh] });
  try {
    const jobs = [];
    for await (const { queue, status } of client.list())
      if (queues.includes(queue)) jobs.push(`${queue} ${status}`);
    return jobs.sort();
  } finally {
    await client.close();
  }
}

function write(file: string, code: string): void {
  writeFileSync(path.join(project, file), code);
}

function node(file: string): ShellCommand {
  const env = { SHOP_MESH: connectionStrings.shop, BILLING_MESH: connectionStrings.billing };
  return new ShellCommand(`node ${file}`, project, env);
}

test("each queue's jobs are on its mesh, and each mesh is on its own shard", async () => {
  expect(await node("app.mjs").expectExit()).toBe("invoice\n");

  const queues = ["invoices", "payments", "mail"];
  expect(await jobsOn("shop", ...queues)).toEqual(["mail pending"]);
  expect(await jobsOn("billing", ...queues)).toEqual(["invoices completed", "payments completed"]);
  const shardsOf = async (mesh: Mesh): Promise<number[]> => {
    const counts = await Promise.all([0, 1, 2].map((at) => keyCount(cluster.primary(at), mesh)));
    return counts.flatMap((count, shard) => (count > 0 ? [shard] : []));
  };
  expect(await Promise.all(MESHES.map(shardsOf))).toEqual([[0], [2]]);
});

test("a FlowProducer without a mesh is rejected", async () => {
  write(
    "unrouted.mjs",
    'import { FlowProducer } from "bullmq"; import "./meshes.mjs"; new FlowProducer();',
  );
  const program = node("unrouted.mjs");

  await program.expectExit(1);
  expect(program.output).toContain("Error: pass a mesh");
});

test("a sandboxed processor that imports the module adds jobs to the other mesh", async () => {
  write(
    "sandbox.mjs",
    `import { Queue } from "bullmq";
    import "./meshes.mjs";
    export default async () => {
      const queue = new Queue("payments", { connection: {} });
      await queue.add("refund", {}, { delay: 3_600_000 });
      await queue.close();
    };`,
  );
  write(
    "returns.mjs",
    `import { once } from "node:events";
    import { Queue, Worker } from "bullmq";
    import "./meshes.mjs";
    const queue = new Queue("returns", { connection: {} });
    await queue.add("return", {});
    const worker = new Worker("returns", new URL("sandbox.mjs", import.meta.url), { connection: {} });
    await once(worker, "completed");
    await Promise.all([worker.close(), queue.close()]);`,
  );

  await node("returns.mjs").expectExit();

  expect(await jobsOn("shop", "returns", "payments")).toEqual(["returns completed"]);
  expect(await jobsOn("billing", "returns", "payments")).toContain("payments scheduled");
});

test("a moved queue's backlog finishes on the old mesh, and new jobs go to the new one", async () => {
  write("receipts.mjs", "export default async (job) => console.log(job.name);");
  write(
    "deploy.mjs",
    `import { Queue } from "bullmq";
    import { shop } from "./meshes.mjs";
    const before = new Queue("receipts", { connection: {} }, shop);
    await before.add("waiting", {});
    await before.add("prioritized", {}, { priority: 1 });
    await before.add("delayed", {}, { delay: 3_000 });
    await before.upsertJobScheduler("yearly", { pattern: "0 0 29 2 *" });
    const after = new Queue("receipts", { connection: {} });
    await after.add("new", {});
    await Promise.all([before.close(), after.close()]);`,
  );
  await node("deploy.mjs").expectExit();

  const output = await node("drain.mjs").expectExit();

  expect(output.trim().split("\n").sort()).toEqual(["delayed", "prioritized", "waiting"]);
  expect(await jobsOn("shop", "receipts")).toEqual(Array(3).fill("receipts completed"));
  expect(await jobsOn("billing", "receipts")).toEqual(["receipts pending"]);
});

test("one process has a native client and worker for each mesh", async () => {
  const tasks = defineTasks({ locate: task<null, string>() });
  const results = MESHES.map(async (mesh) => {
    const connectionString = connectionStrings[mesh];
    const worker = createWorker({ connectionString, tasks, handlers: { locate: () => mesh } });
    onTestFinished(() => worker.stop());
    await worker.start();
    const client = await connect({ connectionString, tasks });
    onTestFinished(() => client.close());
    return (await client.submit("locate", null)).result();
  });

  expect(await Promise.all(results)).toEqual(MESHES);
});
