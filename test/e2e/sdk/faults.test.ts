// An application's failover tests, written with `taskmesh/testing`.
import { execFileSync, spawn } from "node:child_process";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { existsSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { createInterface } from "node:readline";
import { afterAll, afterEach, beforeAll, expect, onTestFinished, test, vi } from "vitest";
import type { Client } from "taskmesh/client";
import { startTestMesh, type TestMesh } from "taskmesh/testing";
import { type Handler, workflow } from "taskmesh/worker";
import { checkNodeReadiness } from "../../../src/launcher/mesh/readiness.js";
import type { ClusterJson } from "../../../src/contract/resources/cluster.js";
import type { LinkList } from "../../../src/rpc/links/link-control.js";
import { cliEntry } from "../../support/built-cli.js";
import { findBlock, runBlock } from "./guide-blocks.js";

const directory = mkdtempSync(path.join(tmpdir(), "taskmesh-faults-"));
const echo: Handler = ({ data }) => data;
let mesh: TestMesh;
let client: Client;

beforeAll(async () => {
  // None of these settings may get in the way.
  const settings = {
    nodes: { count: 1, voters: 1 },
    chaos: { enabled: false },
    gateway: { readOnly: true },
  };
  const config = path.join(directory, "config.json");
  writeFileSync(config, JSON.stringify(settings));
  mesh = await startTestMesh({ nodes: 3, config, acceptUnknownTypes: true });
  client = await mesh.connect({ timeoutMs: 60_000 });
});
afterEach(() => mesh.reset());
afterAll(async () => {
  await mesh.stop();
  rmSync(directory, { recursive: true });
});

async function get<Body>(route: string): Promise<Body> {
  return (await (await fetch(mesh.gateway + route)).json()) as Body;
}

/** For each direction that is cut, the number of its ends that enforce it. */
async function cutEnds(): Promise<number[]> {
  return (await get<LinkList>("/chaos/links")).links.map(({ at }) => at.length);
}

async function runGuideTest(keyOf: (taskId: string) => string, kind = "handler"): Promise<void> {
  const payments = { create: (key: string) => Promise.resolve(key) };
  const handler: Handler = ({ id }) => payments.create(keyOf(id));
  const charge =
    kind === "handler"
      ? handler
      : workflow(({ id }, ctx) => ctx.step("charge", () => payments.create(keyOf(id))));
  const bodies: (() => Promise<void>)[] = [];
  await runBlock("testing.md", "charges once", {
    ...{ charge, payments, expect, vi },
    test: (_: string, body: (context: object) => Promise<void>) =>
      bodies.push(() => body({ onTestFinished })),
    startTestMesh: (options: object) => {
      expect(options).toEqual({ nodes: mesh.nodes.length });
      return { ...mesh, stop: () => undefined };
    },
  });
  expect(bodies).toHaveLength(1);
  await bodies[0]?.();
}

test.each(["handler", "step"])(
  "the guide's test fails for a %s that is not idempotent",
  async (kind) => {
    await expect(runGuideTest(() => randomUUID(), kind)).rejects.toThrow(/^expected [2-9] to be 1/);
  },
);

test("the guide's test passes for an idempotent handler, and has at most 20 lines", async () => {
  await runGuideTest((taskId) => taskId);

  expect(findBlock("testing.md", "charges once").trim().split("\n").length).toBeLessThanOrEqual(20);
});

test("a partitioned leader is replaced, and stays cut off after a restart", async () => {
  const deposed = await mesh.leader();

  await mesh.partition(deposed);
  const successor = await mesh.leader();
  expect(successor).not.toBe(deposed);
  expect(await get("/health")).toMatchObject({ leader: { address: successor } });
  expect(await cutEnds()).toEqual([2, 2, 2, 2]);

  await mesh.restart(deposed);
  expect(await cutEnds()).toEqual([2, 2, 2, 2]);
  expect(await checkNodeReadiness(deposed)).toBe("not serving");

  await mesh.heal();
  expect(await checkNodeReadiness(deposed)).toBeUndefined();
  expect(await cutEnds()).toEqual([]);
});

test("a task survives the loss of the leader during a Redis outage", async () => {
  await mesh.killRedis();
  const job = await client.submit("echo", "kept");
  const killed = await mesh.leader();

  await mesh.kill(killed);
  expect(await mesh.leader()).not.toBe(killed);
  expect(await checkNodeReadiness(killed)).toContain("ECONNREFUSED");

  await mesh.restart(killed);
  expect(await checkNodeReadiness(killed)).toBeUndefined();
  expect((await get<ClusterJson>("/cluster")).redis.connected).toBe(false);

  await mesh.restartRedis();
  expect((await get<ClusterJson>("/cluster")).redis.connected).toBe(true);
  await mesh.startWorker({ handlers: { echo } });
  expect(await job.result()).toBe("kept");
});

test("a reset undoes concurrent faults that leave no quorum", async () => {
  const leftover = await client.submit("echo", 1);
  await Promise.all([mesh.partition(["n1", "n2"]), mesh.kill("n2"), mesh.killRedis()]);
  await expect(mesh.leader()).rejects.toThrow("no quorum");

  await mesh.reset();

  for (const node of mesh.nodes) expect(await checkNodeReadiness(node)).toBeUndefined();
  expect((await client.get(leftover.id)).status).toBe("cancelled");
});

test.for([
  ["nodes", "from 1 to 7", () => startTestMesh({ nodes: 0 })],
  ["node", "use one of 127.0.0.1:", () => mesh.kill("n4")],
  ["node", "await", () => mesh.kill(Promise.resolve("n1") as never)],
  ["groups", "use one of 127.0.0.1:", () => mesh.partition("n1", ["n4"])],
  ["groups", "at most once", () => mesh.partition("n1", ["n1", "n2"])],
  ["groups", "separate argument", () => mesh.partition(mesh.nodes)],
] as const)("an invalid value of %s is rejected: %s", async ([field, remedy, call]) => {
  const rejected = call();

  await expect(rejected).rejects.toMatchObject({ code: "invalid_field", field });
  await expect(rejected).rejects.toThrow(remedy);
  expect(await cutEnds()).toEqual([]);
});

test("a fault does not wait for a server that cannot respond", async () => {
  const greeting = JSON.stringify({ gateway: "", nodes: [] });
  const mute = await startTestMesh({ command: ["sh", "-c", `echo '${greeting}'; read request`] });
  onTestFinished(() => mute.stop());

  await expect(mute.kill("n1")).rejects.toThrow("the test mesh has stopped");
});

test("a test runner that dies during a restart leaves no process or data", async () => {
  const server = spawn(process.execPath, [cliEntry, "up", "--temporary"]);
  onTestFinished(() => void server.kill());
  const lines = createInterface({ input: server.stdout });
  const [greeting] = (await once(lines, "line")) as [string];
  const { data } = JSON.parse(greeting) as { data: string };
  const processes = () => execFileSync("ps", ["-Awwo", "args"], { encoding: "utf8" });
  expect(processes()).toContain(data);
  server.stdin.write('{"id":1,"action":"kill-redis"}\n{"id":2,"action":"restart","node":"n1"}\n');
  expect(await once(lines, "line")).toEqual(['{"reply":1}']);

  for (const pipe of server.stdio) pipe?.destroy();
  await once(server, "exit");

  await expect.poll(processes).not.toContain(data);
  expect(existsSync(data)).toBe(false);
});
