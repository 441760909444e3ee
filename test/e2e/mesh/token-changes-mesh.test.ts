// Changes the tokens of a running mesh: with the CLI from a folder that the machines do not read, and by editing the
// machines' file. The tests run in order.
import { copyFileSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { pino } from "pino";
import { afterAll, beforeAll, expect, onTestFinished, test, vi } from "vitest";
import { startGateway } from "../../../src/gateway/gateway.js";
import type { TaskToRun } from "../../../src/gen/mesh/v1/external_worker_service.js";
import {
  WatchTasksRequest,
  type WatchTasksResponse,
} from "../../../src/gen/mesh/v1/task_service.js";
import { GATEWAY_PEER } from "../../../src/rpc/links/link-rule.js";
import { ClientPool, type PeerClients } from "../../../src/rpc/transport/client-pool.js";
import { newToken, tokenIdOf } from "../../../src/security/access/access-token.js";
import { withToken } from "../../../src/security/access/token-credentials.js";
import { readTokenFile, updateTokenFile } from "../../../src/security/access/token-file.js";
import { buildCli, cli } from "../../support/built-cli.js";
import { callMesh } from "../../support/mesh-calls.js";
import { RawWorker } from "../../support/raw-worker.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { TestTokens } from "../../support/tokens.js";
import { changes, transaction } from "../../support/transactions.js";

const NODES = ["n1", "n2", "n3"];
const admin = mkdtempSync(path.join(tmpdir(), "taskmesh-admin-"));
const adminFile = path.join(admin, "tokens.json");
const adminConfig = path.join(admin, "cluster.config.json");
const machines = new TestTokens();
const filed = machines.add("filed", "read");
const missed = machines.add("missed", "read");
const narrowed = machines.add("narrowed", "operate:mail,pay");
const originalFile = readFileSync(machines.file);
let mesh: TestMesh;

beforeAll(async () => {
  buildCli();
  copyFileSync(machines.file, adminFile);
  mesh = await startMesh({
    tokens: machines,
    access: { auditFolder: admin },
    worker: { leaseMs: 30_000 },
  });
  const nodes = { id: "n1", grpcPort: Number(mesh.addressOf("n1").split(":")[1]) };
  const access = { tokensFile: adminFile, meshTokenFile: machines.meshFile };
  writeFileSync(adminConfig, JSON.stringify({ mesh: mesh.config.mesh, nodes, access }));
});
afterAll(async () => {
  await mesh.close();
  machines.remove();
  rmSync(admin, { recursive: true, force: true });
});

const tokens = (...args: readonly string[]) => cli(["tokens", ...args, "--config", adminConfig]);
const add = async (name: string) => (await tokens("add", name, "--role", "read")).stdout.trim();

function nodeAs(token: string, id = "n1"): PeerClients {
  const pool = new ClientPool({ credentials: withToken(undefined, { token: () => token }) });
  onTestFinished(() => pool.close());
  return pool.clientsFor(mesh.addressOf(id));
}

function nodeVerdict(token: string, id: string): Promise<unknown> {
  return callMesh(mesh, "getCluster", { withoutCounts: true }, nodeAs(token, id)).then(
    () => "accepted",
    (error: unknown) => Reflect.get(Object(error), "code") as unknown,
  );
}

function get(route: string, token: string): Promise<Response> {
  return fetch(`${mesh.http.url}${route}`, { headers: { authorization: `Bearer ${token}` } });
}

/** The distinct responses of the gateway and the running nodes. */
async function verdicts(token: string): Promise<unknown[]> {
  const body = (await (await get("/health", token)).json()) as { code?: string };
  const nodes = await Promise.all([...mesh.nodes.keys()].map((id) => nodeVerdict(token, id)));
  return [...new Set([body.code ?? "accepted", ...nodes])];
}

/** A process that did not confirm in time is named, and follows. */
async function expectEverywhere(token: string, verdict: string, stderr = ""): Promise<void> {
  if (stderr === "") expect(await verdicts(token)).toEqual([verdict]);
  else await expect.poll(() => verdicts(token)).toEqual([verdict]);
}

test("a new token works everywhere when the command exits, and a removed one nowhere", async () => {
  const added = await tokens("add", "shop", "--role", "read");
  const token = added.stdout.trim();
  await expectEverywhere(token, "accepted", added.stderr);
  expect(readFileSync(machines.file)).toEqual(originalFile);

  const removed = await tokens("remove", "shop");
  expect(removed).toMatchObject({ code: 0, stdout: "removed the token of shop\n" });
  await expectEverywhere(token, "unauthenticated", removed.stderr);
});

test("a new leader names a gateway that has not reached it", async () => {
  const token = await add("leaked");
  const former = await mesh.leader();
  onTestFinished(() => mesh.faults.heal());
  mesh.faults.isolate(GATEWAY_PEER);
  mesh.kill(former);
  await mesh.leaderAmong(NODES.filter((id) => id !== former));
  await mesh.restart(former);

  const ids = [tokenIdOf(token) ?? ""];
  const { unconfirmed } = await vi.waitFor(() =>
    callMesh(mesh, "revokeToken", { name: "leaked", ids }),
  );

  expect(unconfirmed.join()).toContain("the gateway on");
  mesh.faults.heal();
  await expect.poll(() => verdicts(token)).toEqual(["unauthenticated"]);
});

test("the admin token can be replaced in its file, and the audit log names its calls", async () => {
  const tokenFile = path.join(admin, "admin.token");
  onTestFinished(() => rmSync(tokenFile));
  const addAdmin = (name: string) => tokens("add", name, "--role", "admin", "--to", tokenFile);
  await addAdmin("ada");
  expect((await addAdmin("eve")).code).toBe(1);

  expect((await tokens("remove", "ada")).code).toBe(0);
  const { code, stderr } = await addAdmin("ada");
  expect(code).toBe(0);
  await expectEverywhere(readFileSync(tokenFile, "utf8").trim(), "accepted", stderr);
  await tokens("remove", "ada");
  const audited = NODES.map((id) => readFileSync(path.join(admin, `node-${id}.jsonl`), "utf8"));
  expect(audited.join("")).toContain('"who":"ada"');
});

test("a revocation outlasts a token file that lists the token, which no node changes", async () => {
  // An earlier command changed only this file.
  updateTokenFile(adminFile, (all) => all.filter(({ name }) => name !== "filed"));
  const { code, stderr } = await tokens("remove", "filed");
  expect(code).toBe(0);
  await expectEverywhere(filed, "unauthenticated", stderr);
  expect(readFileSync(machines.file)).toEqual(originalFile);
});

test("a node that was stopped during a change knows it from its first call", async () => {
  const own = path.join(admin, "n3-tokens.json");
  writeFileSync(own, originalFile);
  await mesh.stopNode("n3");
  const token = await add("late");
  const removed = await tokens("remove", "missed");
  expect([removed.code, removed.stderr]).toEqual([
    0,
    expect.stringContaining("not yet in effect on n3"),
  ]);
  for (const node of mesh.nodes.values()) await node.raft.takeSnapshot();

  await mesh.startNode("n3", { access: { ...mesh.config.access, tokensFile: own } });
  const first = await Promise.all([nodeVerdict(missed, "n3"), nodeVerdict(token, "n3")]);
  expect(first).toEqual(["unauthenticated", "accepted"]);

  updateTokenFile(own, (all) => all.filter(({ name }) => name !== "narrowed"));
  const listed = async () => (await tokens("list")).stderr;
  await expect
    .poll(listed, { interval: 2_000, timeout: 40_000 })
    .toContain("disagree about narrowed");
});

test("the command says what is not in effect, and the changes survive a restart", async () => {
  const token = await add("durable");
  for (const id of NODES) await mesh.stopNode(id);
  const removed = await tokens("remove", "durable");
  const added = await tokens("add", "offline", "--role", "read");
  expect(removed).toMatchObject({ code: 1, stdout: "" });
  expect(removed.stderr).toContain("the revocation of durable is not yet in effect");
  expect([added.code, added.stderr]).toEqual([0, expect.stringContaining("not yet in effect")]);
  // The gateway cannot know whether the log has this token.
  await expect.poll(() => verdicts(added.stdout.trim())).toEqual(["no_leader"]);
  expect(await verdicts(missed)).toEqual(["unauthenticated"]);

  writeFileSync(machines.file, originalFile);
  await Promise.all(NODES.map((id) => mesh.startNode(id)));
  await mesh.ready(NODES.length);
  await expect.poll(() => verdicts(token)).toEqual(["accepted"]);
  expect(await verdicts(filed)).toEqual(["unauthenticated"]);
  const listed = await tokens("list");
  expect(listed.stdout).toContain("durable");
  expect(listed.stderr).toMatch(/not yet in effect, .*: offline\n/);
  const again = await tokens("remove", "durable");
  expect(again.code).toBe(0);
  await expectEverywhere(token, "unauthenticated", again.stderr);
});

test("an administrator cannot add or revoke the nodes' token, or reuse a name", async () => {
  const node = nodeAs(machines.admin);
  const token = {
    ...newToken().record,
    name: "x",
    createdAt: new Date().toISOString(),
    expiresAt: "",
  };
  const addAs = (name: string, role: string) =>
    callMesh(mesh, "addToken", { token: { ...token, name, roles: [role] } }, node);
  await expect(addAs("x", "mesh")).rejects.toMatchObject({ code: "invalid_field" });
  await expect(addAs("x", "root")).rejects.toMatchObject({ code: "invalid_field" });
  await expect(addAs("late", "read")).rejects.toMatchObject({ code: "invalid_field" });

  const ids = readTokenFile(machines.file).flatMap(({ id, name }) => (name === "mesh" ? id : []));
  await callMesh(mesh, "revokeToken", { name: "mesh", ids }, node);
  expect(await verdicts(readFileSync(machines.meshFile, "utf8"))).toEqual(["accepted"]);
});

test("open streams lose a queue that their token loses, and keep the others", async () => {
  const received: TaskToRun[] = [];
  const worker = new RawWorker(mesh.addressOf("n1"), (task) => received.push(task), narrowed);
  const payWorker = new RawWorker(mesh.addressOf("n2"), () => undefined, narrowed);
  onTestFinished(() => [worker, payWorker].forEach((one) => one.close()));
  worker.hello({ name: "any", types: ["manual"] });
  payWorker.hello({ name: "pay", types: ["unused"], queues: ["pay"] });
  for (const one of [worker, payWorker]) one.startKeepalives();
  const watched: string[] = [];
  const watch = nodeAs(narrowed).tasks.watchTasks(WatchTasksRequest.decode(new Uint8Array()));
  watch.on("error", () => undefined);
  watch.on("data", (message: WatchTasksResponse) =>
    watched.push(...[message, ...message.changes].map(({ queue }) => queue)),
  );
  onTestFinished(() => watch.cancel());
  const events = await get("/events", narrowed);
  const eventsEnded = events.text().catch(() => undefined);
  const submit = async (queue: string) => {
    await expect
      .poll(() =>
        mesh.submit({ type: "manual", queue, idempotencyKey: `${queue}${received.length}` }),
      )
      .toBeDefined();
  };
  await submit("pay");
  await expect.poll(() => [received.length, watched.includes("pay")]).toEqual([1, true]);

  const grants = [{ role: "operate" as const, queues: ["mail"] }];
  updateTokenFile(machines.file, (all) =>
    all.map((one) => (one.name === "narrowed" ? { ...one, grants } : one)),
  );
  const queuesOfWorker = async () =>
    (await callMesh(mesh, "listWorkers", {})).workers.find(({ id }) => id.startsWith("any"))
      ?.queues;
  await expect.poll(queuesOfWorker).toEqual(["mail"]);
  await eventsEnded;
  await expect
    .poll(() => payWorker.streamError?.details)
    .toBe("the worker may serve mail, but not pay");
  watched.length = 0;
  await submit("pay");
  await submit("mail");
  await expect.poll(() => watched).toContain("mail");
  await expect.poll(() => received.map(({ queue }) => queue)).toEqual(["pay", "mail"]);
  expect(watched).not.toContain("pay");

  // The attempt that had started still counts.
  const [started] = received;
  if (started !== undefined) worker.report(started, { $case: "result", value: "1" });
  const stateOf = async () =>
    (
      (await (await get(`/tasks/${started?.taskId ?? ""}`, machines.admin)).json()) as {
        status: string;
      }
    ).status;
  await expect.poll(stateOf).toBe("completed");
  expect(worker.streamError).toBeUndefined();
});

test("the audit log names token changes, and the rejected items of a call", async () => {
  const transactions = ["mail", "pay"].map((queue) => transaction(queue, [changes.increment("n")]));
  const request = { transactions, session: "", sequence: 0, settledThrough: 0 };
  await callMesh(mesh, "transact", request, nodeAs(narrowed));
  const body = JSON.stringify(["mail", "pay"].map((queue) => ({ type: "manual", queue })));
  const headers = { authorization: `Bearer ${narrowed}`, "content-type": "application/json" };
  await fetch(`${mesh.http.url}/tasks/batch`, { method: "POST", headers, body });
  const entries = () =>
    ["gateway", ...NODES.map((id) => `node-${id}`)]
      .flatMap(
        (name) => readFileSync(path.join(admin, `${name}.jsonl`), "utf8").match(/.+\n/g) ?? [],
      )
      .map((line) => JSON.parse(line) as Record<string, string>)
      .map(
        ({ call = "", target, outcome }) => `${call.replace(/^mesh.*\//, "")} ${target} ${outcome}`,
      );

  await expect
    .poll(entries)
    .toEqual(
      expect.arrayContaining([
        ...["Transact mail OK", "Transact pay PERMISSION_DENIED"],
        ...["POST /tasks/batch /tasks/batch 200", "POST /tasks/batch /tasks/batch 403"],
        ...["AddToken shop OK", "RevokeToken shop OK"],
      ]),
    );
  expect(entries()).not.toContain("Transact pay OK");
});

test("a logout ends its session on every gateway, and no other session", async () => {
  const call = (url: string, method: string, cookie = "", body: string | null = null) =>
    fetch(`${url}/session`, {
      ...{ method, body },
      headers: { cookie, origin: url, "content-type": "application/json" },
    });
  const logIn = async (): Promise<string> => {
    const { headers } = await call(
      mesh.http.url,
      "POST",
      "",
      JSON.stringify({ token: machines.admin }),
    );
    return headers.get("set-cookie")?.split(";")[0] ?? "";
  };
  const [ended, kept] = [await logIn(), await logIn()];

  expect((await call(mesh.http.url, "DELETE", ended)).status).toBe(200);

  const config = {
    ...mesh.config,
    gateway: { ...mesh.config.gateway, host: "localhost", port: 0 },
  };
  const other = await startGateway({ config, logger: pino({ level: "silent" }) });
  onTestFinished(() => other.stop());
  for (const url of [mesh.http.url, `http://localhost:${other.port}`]) {
    expect(await (await call(url, "GET", ended)).json()).toMatchObject({ name: null });
    expect(await (await call(url, "GET", kept)).json()).toMatchObject({ name: "admin" });
  }
});
