// Tests `backup`, `restore`, `recover` and a misdirected `up` against a real mesh.
import { existsSync, rmSync } from "node:fs";
import path from "node:path";
import { afterEach, beforeAll, expect, onTestFinished, test } from "vitest";
import { RegistryKeys } from "../../../src/platform/discovery/keys.js";
import { peekIdentity } from "../../../src/raft/index.js";
import { readRevocations } from "../../../src/security/access/revocation-file.js";
import { newToken } from "../../../src/security/access/access-token.js";
import { freePorts } from "../../support/free-ports.js";
import { callMesh } from "../../support/mesh-calls.js";
import { killAllNodes } from "../../support/recovery.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { TestTokens } from "../../support/tokens.js";
import { waitFor } from "../../support/wait-for.js";
import { buildCli, cli } from "../../support/built-cli.js";

const IDS = ["n1", "n2", "n3"];
const DELAYED_TASK = { type: "note", delayMs: 3_600_000 };

let mesh: TestMesh;
beforeAll(() => buildCli(), 120_000);
afterEach(() => mesh.close(), 60_000);

const pathOf = (name = ""): string => path.join(mesh.config.nodes.dataDir, name);
const run = (args: readonly string[], env: NodeJS.ProcessEnv = {}) =>
  cli(args, { TASKMESH_DATA: pathOf(), TASKMESH_MESH: "test", REDIS_URL: mesh.redis.url, ...env });

test("a backup states the time of its last entry, and warns if its node is stopped", async () => {
  mesh = await startMesh();
  const stopped = await mesh.follower();
  await mesh.submitMany(1, DELAYED_TASK);
  await mesh.stopNode(stopped);
  const [newest] = await mesh.submitMany(5, DELAYED_TASK);
  await mesh.http.task(newest?.id ?? "");

  const stale = await run(["backup", pathOf("stale.tgz"), "--id", stopped]);
  const current = await run(["backup", pathOf("current.tgz"), "--id", await mesh.leader()]);

  const timeOf = (text: string): number => Date.parse(/changed at (\S+Z)/.exec(text)?.[1] ?? "");
  expect(timeOf(stale.stdout)).toBeLessThan(timeOf(current.stdout));
  expect(stale.stderr).toMatch(/WARNING: the backup lacks the newest \d+ entries/);
  expect(current.stderr).not.toContain("WARNING");
});

test("a backup is restored twice, as other nodes, while Redis is down with newer data", async () => {
  mesh = await startMesh();
  const file = pathOf("backup.tgz");
  const [kept] = await mesh.submitMany(1, DELAYED_TASK);
  await run(["backup", file, "--id", await mesh.leader()]);

  for (const id of await mesh.followers()) {
    const [lost] = await mesh.submitMany(1, DELAYED_TASK);
    await mesh.http.task(lost?.id ?? "");
    await killAllNodes(mesh, IDS);
    await mesh.stopRedis();
    const env = { TASKMESH_NODE_ID: id, TASKMESH_GRPC_PORT: mesh.addressOf(id).split(":")[1] };
    expect(await run(["restore", file, "--yes"], env)).toMatchObject({ code: 0 });
    await mesh.startRedis();
    await Promise.all(IDS.map((one) => mesh.restart(one)));
    await mesh.ready(IDS.length);

    const task = await waitFor("the task is restored", () => mesh.http.task(kept?.id ?? ""));
    expect(task.status).toBe("scheduled");
    await expect(mesh.http.task(lost?.id ?? "")).rejects.toThrow(/404/);
    const identities = await Promise.all(IDS.map((one) => peekIdentity(pathOf(`nodes/${one}`))));
    expect(new Set(identities.map((identity) => identity?.supersedes.join())).size).toBe(1);
  }
});

test("a token stays revoked after an older backup is restored", async () => {
  const tokens = new TestTokens();
  onTestFinished(() => tokens.remove());
  mesh = await startMesh({ nodes: 1, tokens });
  const { record } = newToken();
  const createdAt = new Date().toISOString();
  const token = { ...record, name: "leaked", roles: ["read"], createdAt, expiresAt: "" };
  await callMesh(mesh, "addToken", { token });
  expect(await run(["backup", pathOf("backup.tgz"), "--id", "n1"])).toMatchObject({ code: 0 });
  await callMesh(mesh, "revokeToken", { name: token.name, ids: [token.id] });
  await expect.poll(() => readRevocations(pathOf())).toEqual([token.id]);
  await killAllNodes(mesh, ["n1"]);

  const env = { TASKMESH_NODE_ID: "n1", TASKMESH_GRPC_PORT: mesh.addressOf("n1").split(":")[1] };
  expect(await run(["restore", pathOf("backup.tgz"), "--yes"], env)).toMatchObject({ code: 0 });
  await mesh.restart("n1");
  await mesh.ready(1);

  const listed = () => callMesh(mesh, "listTokens", {});
  await expect.poll(listed).toMatchObject({ revokedIds: [token.id] });
  expect((await listed()).tokens.map(({ name }) => name)).not.toContain(token.name);
});

test("up leaves another mesh's Redis alone, from which a node of any name can recover it", async () => {
  mesh = await startMesh({ nodes: 1 });
  const [task] = await mesh.submitMany(1, DELAYED_TASK);
  await mesh.http.task(task?.id ?? "");
  const [gateway, grpc] = (await freePorts(4)).map(String);
  const ports = { TASKMESH_GATEWAY_PORT: gateway, TASKMESH_GRPC_PORT: grpc };

  const { code, stderr } = await run(["up", "--data", pathOf("staging")], ports);

  expect(code).toBe(1);
  expect(stderr).toContain("holds another mesh named test");
  expect(existsSync(pathOf("staging/nodes"))).toBe(false);
  const { index, stateful } = new RegistryKeys("test");
  expect(await mesh.redis.withClient((redis) => redis.sunion(index, stateful))).toEqual(["n1"]);

  await killAllNodes(mesh, ["n1"]);
  rmSync(pathOf("nodes"), { recursive: true });
  const recovered = await run(["recover", "--from-redis", "--id", "node-0", "--yes"]);
  expect(recovered.stdout).toMatch(/recovered node-0 .* 1 tasks/);
});
