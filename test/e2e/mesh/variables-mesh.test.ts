// Variables, notices and the related task calls in one mesh with tokens and encryption. The tests run in order.
import { mkdtempSync, readdirSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { Metadata } from "@grpc/grpc-js";
import { afterAll, beforeAll, expect, onTestFinished, test } from "vitest";
import type { RequestOf, ResponseOf, UnaryName } from "../../../src/contract/operations.js";
import { PutScheduleRequest } from "../../../src/gen/mesh/v1/schedule_service.js";
import { TaskStatus } from "../../../src/gen/mesh/v1/task.js";
import {
  ListTasksRequest,
  SubmitTaskRequest,
  WatchTasksRequest,
  type WatchTasksResponse,
} from "../../../src/gen/mesh/v1/task_service.js";
import { type Variable, VariableOutcome } from "../../../src/gen/mesh/v1/variable.js";
import { backUp } from "../../../src/node/recovery/backup.js";
import { ClientPool, type PeerClients } from "../../../src/rpc/transport/client-pool.js";
import { problemOf } from "../../../src/rpc/transport/status.js";
import { stubOf } from "../../../src/rpc/transport/unary-client.js";
import { withToken } from "../../../src/security/access/token-credentials.js";
import { updateKeyFile, newKey } from "../../../src/security/encryption/key-file.js";
import { COMPACTING } from "../../support/compacting.js";
import { EventClient } from "../../support/event-client.js";
import { killAllNodes, restoreFile } from "../../support/recovery.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { TestTokens } from "../../support/tokens.js";
import { everyVariable, variableWrite, type WriteFields } from "../../support/variables.js";
import { waitFor } from "../../support/wait-for.js";

const SECRET = "open-sesame";
const NODES = ["n1", "n2", "n3"];
const EMPTY = new Uint8Array();

const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-variables-"));
const keysFile = path.join(folder, "keys.json");
const tokens = new TestTokens();
const operatorToken = tokens.add("operator", "operate:mail");
const readerToken = tokens.add("reader", "read");
let mesh: TestMesh;

beforeAll(async () => {
  rotateKey();
  // No snapshot is due until a test writes a large value.
  const raft = { ...COMPACTING, snapshotEveryEntries: 100_000, snapshotEveryBytes: 1_048_576 };
  mesh = await startMesh({
    ...{ raft, tokens, encryption: { keysFile } },
    access: { hidePayloads: true },
  });
});
afterAll(async () => {
  await mesh.close();
  tokens.remove();
  rmSync(folder, { recursive: true, force: true });
});

function rotateKey(): string {
  const key = newKey(Date.now());
  updateKeyFile(keysFile, (keys) => [key, ...keys]);
  return key.id;
}

function anyNode(): PeerClients {
  return mesh.at([...mesh.nodes.keys()][0] ?? "");
}

function nodeAs(token: string): PeerClients {
  const pool = new ClientPool({ credentials: withToken(undefined, { token: () => token }) });
  onTestFinished(() => pool.close());
  return pool.clientsFor(mesh.addressOf("n2"));
}

/** Makes one call, without resending it. A failure has the fields of its `Problem`. */
function call<Name extends UnaryName>(
  name: Name,
  request: RequestOf<Name>,
  node = anyNode(),
): Promise<ResponseOf<Name>> {
  return new Promise((resolve, reject) => {
    const options = { deadline: Date.now() + 30_000 };
    stubOf(name)(node)(request, new Metadata(), options, (error, response) => {
      if (error === null) resolve(response);
      else reject(Object.assign(new Error(error.message), problemOf(error)));
    });
  });
}

function write(name: string, fields: WriteFields, node = anyNode()) {
  const request = { name, write: variableWrite(fields), selectors: [everyVariable()] };
  return call("writeVariables", request, node);
}

async function read(name: string, taskId = "", node = anyNode()): Promise<Variable[]> {
  const { pages } = await call("readVariables", { name, selectors: [everyVariable(taskId)] }, node);
  return pages[0]?.variables ?? [];
}

function submission(fields: Partial<SubmitTaskRequest>): SubmitTaskRequest {
  return { ...SubmitTaskRequest.decode(EMPTY), type: "process", data: "1", ...fields };
}

async function submit(fields: Partial<SubmitTaskRequest>): Promise<string> {
  return (await call("submitTask", submission(fields))).task?.id ?? "";
}

/** Collects the changes from the start of the log. */
function watch(node: PeerClients, fields: Partial<WatchTasksRequest>): WatchTasksResponse[] {
  const changes: WatchTasksResponse[] = [];
  const request = { ...WatchTasksRequest.decode(EMPTY), fromIndex: 1, ...fields };
  const stream = node.tasks.watchTasks(request).on("error", () => undefined);
  stream.on("data", (message: WatchTasksResponse) => {
    changes.push(...(request.batched ? message.changes : [message]));
  });
  onTestFinished(() => stream.cancel());
  return changes;
}

/** Searches the files of a stopped or idle mesh. */
function hasFileWith(text: string, directory: string): boolean {
  return readdirSync(directory, { recursive: true, withFileTypes: true })
    .filter((entry) => entry.isFile())
    .some((entry) => readFileSync(path.join(entry.parentPath, entry.name)).includes(text));
}

function hasSnapshot(id: string): boolean {
  const files = readdirSync(path.join(mesh.config.nodes.dataDir, "nodes", id));
  return files.some((file) => /^snapshot-\d+-\d+$/.test(file));
}

test("a notice reaches only watchers that ask for it and may read the queue's payloads", async () => {
  const events = new EventClient(`${mesh.http.url}/events`, tokens.fetch());
  onTestFinished(() => events.close());
  await waitFor("the event stream is open", () => events.isOpen);
  await write("reports", { notices: ["report"] });
  await write("mail", { notices: [SECRET] });
  const id = await submit({ queue: "mail", delayMs: 3_600_000 });

  for (const batched of [false, true]) {
    for (const [node, fields, expected] of [
      [anyNode(), { notices: true }, ["report", SECRET]],
      [anyNode(), { notices: true, queue: "mail", ids: [id] }, [SECRET]],
      [anyNode(), {}, []],
      [nodeAs(operatorToken), { notices: true }, [SECRET]],
      [nodeAs(readerToken), { notices: true }, []],
    ] as [PeerClients, Partial<WatchTasksRequest>, string[]][]) {
      const changes = watch(node, { ...fields, batched });
      await expect.poll(() => changes.map((c) => c.notice ?? c.id)).toEqual([...expected, id]);
    }
  }
  await expect.poll(() => events.changes.map((event) => event.id)).toEqual([id]);
});

test("the calls need the operate role in the queue", async () => {
  const [operator, reader] = [nodeAs(operatorToken), nodeAs(readerToken)];
  const foreignTaskId = await submit({ queue: "reports" });
  const forbidden = { code: "forbidden" };
  const owned = { changes: [{ taskId: foreignTaskId, key: "k", value: "1" }] };
  await write("reports", owned);

  await expect(write("reports", owned, operator)).rejects.toMatchObject(forbidden);
  await expect(read("reports", "", operator)).rejects.toMatchObject(forbidden);
  await expect(read("mail", "", reader)).rejects.toMatchObject(forbidden);
  await expect(write("mail", {}, reader)).rejects.toMatchObject(forbidden);
  expect((await write("mail", owned, operator)).outcome).toBe(VariableOutcome.NO_TASK);
  expect(await read("mail", foreignTaskId, operator)).toEqual([]);
  const lines = { id: foreignTaskId, messages: ["hello"] };
  await expect(call("appendTaskLog", lines, operator)).rejects.toMatchObject({ code: "not_found" });
  await expect(call("appendTaskLog", lines, reader)).rejects.toMatchObject(forbidden);
});

test("a finished task keeps its unique key, variables and log until it is deleted", async () => {
  const keyed = { queue: "mail", uniqueKey: "once", matchesFinished: true };
  const id = await submit(keyed);
  await mesh.http.waitUntilFinished(id);
  await write("mail", { changes: [{ taskId: id, key: "k", value: SECRET }] });

  expect(await call("submitTask", submission(keyed))).toMatchObject({
    created: false,
    task: { id, status: TaskStatus.COMPLETED },
  });
  expect(await read("mail", id)).toMatchObject([{ key: "k", value: SECRET }]);
  const append = (...messages: string[]) => call("appendTaskLog", { id, messages, keep: 1 });
  expect(await append("€".repeat(65_536))).toEqual({ count: 1 });
  expect(await append(SECRET)).toEqual({ count: 1 });
  expect(await mesh.http.expectOk("GET", `/tasks/${id}/logs`)).toMatchObject({
    lines: [{ message: SECRET }],
  });
  for (const messages of [["x".repeat(65_537)], Array.from({ length: 101 }, () => "")]) {
    await expect(append(...messages)).rejects.toMatchObject({ field: "messages" });
  }
  expect(hasFileWith(SECRET, await mesh.redis.saveRdb())).toBe(false);

  await mesh.http.expectOk("POST", `/tasks/${id}/delete`);
  expect(await read("mail", id)).toEqual([]);
  await expect(append("late")).rejects.toMatchObject({ code: "not_found" });
  expect(await call("submitTask", submission(keyed))).toMatchObject({ created: true });
});

test("matchesFinished is rejected if it would have no effect", async () => {
  await expect(submit({ matchesFinished: true })).rejects.toMatchObject({
    field: "matchesFinished",
  });
  const task = submission({ uniqueKey: "k", matchesFinished: true });
  const schedule = { ...PutScheduleRequest.decode(EMPTY), name: "yearly", cron: "@yearly", task };
  await expect(call("putSchedule", schedule)).rejects.toMatchObject({
    field: "task.matchesFinished",
  });
});

test("tasks of an unknown type wait, and linearizable reads count them by priority", async () => {
  const task = { type: "undeclared", queue: "waiting", acceptsUnknownType: true };
  for (const priority of [0, 9, 9]) await submit({ ...task, priority });

  const { queue } = await call("getQueue", { name: "waiting", linearizable: true });
  expect(queue?.counts?.pendingByPriority).toEqual([1, 0, 0, 0, 0, 0, 0, 0, 0, 2]);
  const listing = { ...ListTasksRequest.decode(EMPTY), queue: "waiting", linearizable: true };
  expect((await call("listTasks", listing, mesh.at(await mesh.follower()))).tasks).toHaveLength(3);
});

test("values and notices are encrypted, and stay readable after a key rotation", async () => {
  await write("secrets", { changes: [{ key: "before", value: SECRET }] });
  const key = rotateKey();
  await waitFor("a value is encrypted with the new key", async () => {
    await write("secrets", { changes: [{ key: "after", value: SECRET }] });
    return hasFileWith(`1.${key}.`, await mesh.redis.saveRdb());
  });

  expect((await read("secrets")).map(({ value }) => value)).toEqual([SECRET, SECRET]);
  for (const stored of [mesh.config.nodes.dataDir, await mesh.redis.saveRdb()]) {
    expect([hasFileWith("secrets", stored), hasFileWith(SECRET, stored)]).toEqual([true, false]);
  }
});

test("an isolated leader confirms no write and serves no stale read", async () => {
  await write("counter", { changes: [{ key: "n", value: "1" }] });
  const [{ revision } = { revision: 0 }] = await read("counter");
  const setTo = (value: string, node: PeerClients) =>
    write(
      "counter",
      { conditions: [{ key: "n", revision }], changes: [{ key: "n", value }] },
      node,
    );
  const [oldLeader, others] = [await mesh.leader(), await mesh.followers()];
  const listing = { ...ListTasksRequest.decode(EMPTY), linearizable: true };

  mesh.faults.partition([oldLeader], others);
  const calls = Promise.allSettled([
    setTo("lost", mesh.at(oldLeader)),
    read("counter", "", mesh.at(oldLeader)),
    call("getQueue", { name: "counter", linearizable: true }, mesh.at(oldLeader)),
    call("listTasks", listing, mesh.at(oldLeader)),
  ]);
  const newLeader = mesh.at(await mesh.leaderAmong(others));
  await waitFor("the new leader writes", () => setTo("2", newLeader));

  expect((await calls).map(({ status }) => status)).toEqual(Array(4).fill("rejected"));
  mesh.faults.heal();
  await mesh.waitForCommonLeader();
  expect(await read("counter", "", mesh.at(oldLeader))).toMatchObject([{ value: "2" }]);
});

test("values and revisions survive the loss of Redis, and of every disk but a backup", async () => {
  const before = await read("secrets");
  const expectRestored = async (): Promise<void> => {
    // A read waits or fails until Redis is restored, so the first response must be complete.
    expect(await waitFor("variables can be read", () => read("secrets"))).toEqual(before);
  };
  expect(NODES.some(hasSnapshot)).toBe(false);
  await mesh.wipeRedis();
  await expectRestored();

  const large = { changes: [{ key: "k", value: "x".repeat(1_048_576) }] };
  await waitFor("the largest value is written", () => write("large", large));
  const leader = await mesh.leader();
  await waitFor("the leader has a snapshot", async () => {
    await write("other", { notices: ["advance"] });
    return hasSnapshot(leader);
  });
  const nodes = path.join(mesh.config.nodes.dataDir, "nodes");
  const file = path.join(folder, "backup.tgz");
  const now = (): Date => new Date();
  await backUp({ folder: path.join(nodes, leader), file, mesh: "test", version: "0.0.0", now });
  await killAllNodes(mesh, NODES);
  for (const id of NODES) rmSync(path.join(nodes, id), { recursive: true });
  await mesh.wipeRedis();
  await restoreFile(mesh, file);
  await mesh.restart(leader);

  await expectRestored();
  expect((await read("large"))[0]?.value.length).toBe(1_048_576);
});
