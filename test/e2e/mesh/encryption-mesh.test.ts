// Tests that an encrypted mesh stores no plaintext payloads on disk or in Redis, while authorized readers and
// workers still see them.
import { mkdtempSync, readdirSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { createWorker, type Worker, type WorkerOptions } from "taskmesh/worker";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import type { GetTaskResponse } from "../../../src/gen/mesh/v1/task_service.js";
import { updateKeyFile, newKey } from "../../../src/security/encryption/key-file.js";
import { COMPACTING } from "../../support/compacting.js";
import { EventClient } from "../../support/event-client.js";
import { submitLoad } from "../../support/mesh-load.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { waitFor } from "../../support/wait-for.js";

/** Appears in every handler input and output. */
const SECRET = "Sesam-oeffne-dich";
const BACKOFF = { type: "fixed", delayMs: 10 };

const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-keys-"));
const keysFile = path.join(folder, "keys.json");
const workers: Worker[] = [];
let mesh: TestMesh;

beforeAll(async () => {
  rotateKey();
  mesh = await startMesh({ raft: COMPACTING, encryption: { keysFile } });
});
afterEach(() => Promise.all(workers.splice(0).map((worker) => worker.stop())));
afterAll(async () => {
  await mesh.close();
  rmSync(folder, { recursive: true, force: true });
});

/** Makes a new key the active encryption key. */
function rotateKey(): string {
  const key = newKey(Date.now());
  updateKeyFile(keysFile, (keys) => [key, ...keys]);
  return key.id;
}

async function startWorker(node: string, handlers: WorkerOptions["handlers"]): Promise<void> {
  const nodes = mesh.addressOf(node);
  const worker = createWorker({ nodes, handlers, stopOnSignals: false, log: () => undefined });
  workers.push(worker);
  await worker.start();
}

/** Returns the files under a directory that contain the text. */
function filesWith(text: string, directory: string): string[] {
  return readdirSync(directory, { recursive: true, withFileTypes: true })
    .filter((entry) => entry.isFile())
    .map((entry) => path.join(entry.parentPath, entry.name))
    .filter((file) => {
      try {
        return readFileSync(file).includes(text);
      } catch (error) {
        // The nodes delete old segments and snapshots in the background.
        if ((error as NodeJS.ErrnoException).code === "ENOENT") return false;
        throw error;
      }
    });
}

/** Reads a task from a specific node. */
function taskAt(node: string, id: string): Promise<GetTaskResponse> {
  const request = { id, waitMs: 0, linearizable: true, minIndex: 0 };
  return new Promise((resolve, reject) => {
    mesh.at(node).tasks.getTask(request, (error, response) => {
      if (error === null) resolve(response);
      else reject(error);
    });
  });
}

test("payloads are encrypted on disk and in Redis, and readable by authorized callers", async () => {
  await startWorker("n1", {
    confess: ({ data, attempt, metadata }, { log }) => {
      log.info(`${SECRET} in a line`, { secret: SECRET });
      if (attempt === 1) throw new Error(`${SECRET} in an error`);
      return { data, metadata };
    },
    despair: () => {
      const cause = { name: SECRET, message: `${SECRET} underneath`, code: SECRET };
      throw Object.assign(new Error(`${SECRET} at the end`, { cause }), { code: SECRET });
    },
  });
  const events = new EventClient(`${mesh.http.url}/events`);
  await waitFor("the event stream is open", () => events.isOpen);
  const metadata = { note: SECRET };
  const large = SECRET.repeat(200);

  const builtin = await mesh.http.submit({ type: "process", data: SECRET, metadata });
  const logging = await mesh.http.submit({
    ...{ type: "confess", data: large, metadata, backoff: BACKOFF },
  });
  const dead = await mesh.http.submit({ type: "despair", maxAttempts: 1 });
  const dependent = await mesh.http.submit({ type: "gather", after: [builtin.id] });
  await mesh.http.expectOk("PUT", "/schedules/secret", {
    ...{ cron: "* * * * * *", task: { type: "process", data: `${SECRET} again` } },
  });

  expect(builtin).toMatchObject({ data: SECRET, metadata });
  expect(await mesh.http.waitUntilFinished(builtin.id)).toMatchObject({
    result: { output: `Processed: ${SECRET}` },
  });
  expect(await mesh.http.waitUntilFinished(logging.id)).toMatchObject({
    result: { data: large, metadata },
    history: [{ error: `${SECRET} in an error` }, {}],
  });
  expect(await mesh.http.waitUntilFinished(dead.id)).toMatchObject({
    error: {
      message: `${SECRET} at the end`,
      code: SECRET,
      causes: [{ name: SECRET, message: `${SECRET} underneath`, code: SECRET }],
    },
  });
  expect(await mesh.http.waitUntilFinished(dependent.id)).toMatchObject({
    result: [{ result: { output: `Processed: ${SECRET}` } }],
  });
  await waitFor("both log lines are stored", async () => {
    const { lines } = await mesh.http.expectOk<{ readonly lines: readonly unknown[] }>(
      ...(["GET", `/tasks/${logging.id}/logs`] as const),
    );
    if (lines.length < 2) return false;
    expect(lines[0]).toMatchObject({ message: `${SECRET} in a line`, fields: { secret: SECRET } });
    return true;
  });
  const searchIds = async (query: string): Promise<readonly string[]> => {
    const page = await mesh.http.expectOk<{ readonly tasks: readonly { readonly id: string }[] }>(
      ...(["GET", `/tasks?${query}`] as const),
    );
    return page.tasks.map(({ id }) => id);
  };
  expect(await searchIds(`type=confess&q=${SECRET.toLowerCase()}`)).toEqual([logging.id]);
  expect(await searchIds("error=underneath")).toEqual([dead.id]);
  expect(await searchIds("error=at%20the%20end")).toEqual([dead.id]);
  expect(await mesh.http.expectOk("GET", "/dead-letters/groups")).toMatchObject({
    groups: [{ error: { message: `${SECRET} at the end` }, lastTaskId: dead.id }],
  });
  expect(JSON.stringify(await mesh.http.expectOk("GET", `/tasks/${dead.id}/why`))).toContain(
    `${SECRET} at the end`,
  );
  await waitFor("the dead task's event has arrived", () =>
    events.changes.some((change) => change.id === dead.id && change.status === "dead"),
  );
  events.close();
  expect(events.changes.findLast(({ id }) => id === dead.id)).toMatchObject({
    ended: { error: `${SECRET} at the end` },
  });
  const schedule = await mesh.http.expectOk("GET", "/schedules/secret");
  expect(schedule).toMatchObject({ task: { data: `${SECRET} again` } });
  await waitFor("an occurrence has run", async () => (await searchIds("q=again")).length > 0);
  await mesh.http.expectOk("DELETE", "/schedules/secret");

  await submitLoad(mesh.http, { count: 2_000, queue: "more", type: "process", data: SECRET });
  const { dataDir } = mesh.config.nodes;
  await waitFor("every node has a snapshot", () => {
    const files = readdirSync(dataDir, { recursive: true }).map(String);
    return [1, 2, 3].every((n) => files.some((file) => file.includes(`n${n}/snapshot-`)));
  });
  const redis = await mesh.redis.saveRdb();
  expect([...filesWith(SECRET, dataDir), ...filesWith(SECRET, redis)]).toEqual([]);
  // As a control, check that the search finds unencrypted data.
  expect(filesWith(logging.id, dataDir).length).toBeGreaterThan(0);
  expect(filesWith(logging.id, redis).length).toBeGreaterThan(0);
});

test("the tasks of an atomic batch are encrypted", async () => {
  const item = { type: "process", data: SECRET, metadata: { note: SECRET }, uniqueKey: "atomic" };
  const items = [item, item, { type: "gather", data: SECRET.repeat(200), after: [1] }];

  const { results } = await mesh.http.expectOk<{ results: { task: { id: string } }[] }>(
    ...(["POST", "/tasks/batch?atomic=true", items] as const),
  );

  expect(results).toMatchObject(items.map(({ data }) => ({ task: { data } })));
  expect(await mesh.http.waitUntilFinished(results[2]?.task.id ?? "")).toMatchObject({
    result: [{ result: { output: `Processed: ${SECRET}` } }],
  });
  const folders = [mesh.config.nodes.dataDir, await mesh.redis.saveRdb()];
  expect(folders.flatMap((one) => filesWith(SECRET, one))).toEqual([]);
});

test("a repeated submission is compared with the original's plaintext", async () => {
  const submit = (data: string) =>
    mesh.http.expectOk("POST", "/tasks", { type: "process", data, idempotencyKey: "once" });
  const first = await submit(SECRET);

  expect(await submit(SECRET)).toMatchObject({ data: SECRET });
  expect(await submit(SECRET)).not.toHaveProperty("differs");
  expect(await submit("another")).toMatchObject({ data: SECRET, differs: ["data"] });
  expect(first).not.toHaveProperty("differs");
});

test("tasks that are pending during a key rotation run with their original data", async () => {
  await mesh.http.expectOk("POST", "/queues/held/pause");
  const submit = (data: string) => mesh.http.submit({ type: "process", queue: "held", data });
  const before = await submit("before");
  const key = rotateKey();
  const ids = [before.id];
  await waitFor("a payload is encrypted with the new key", async () => {
    ids.push((await submit("after")).id);
    return filesWith(`1.${key}.`, await mesh.redis.saveRdb()).length > 0;
  });
  await mesh.http.expectOk("POST", "/queues/held/resume");

  const results = await Promise.all(
    ids.map(async (id) => (await mesh.http.waitUntilFinished(id)).result),
  );
  expect(results).toEqual([
    { output: "Processed: before" },
    ...ids.slice(1).map(() => ({ output: "Processed: after" })),
  ]);
});

test("a node without the key reports it, runs no unreadable task and loses nothing", async () => {
  const yearly = { cron: "@yearly", task: { type: "process", data: SECRET } };
  await mesh.http.expectOk("POST", "/schedules/sync", { owner: "app", schedules: { yearly } });
  const manualRun = await mesh.http.expectOk<{ id: string }>("POST", "/schedules/yearly/run");
  expect(manualRun).toMatchObject({ data: SECRET });
  expect((await mesh.http.waitUntilFinished(manualRun.id)).result).toEqual({
    output: `Processed: ${SECRET}`,
  });
  expect(filesWith(SECRET, mesh.config.nodes.dataDir)).toEqual([]);

  const node = await mesh.follower();
  await mesh.stopNode(node);
  await expect(mesh.startNode(node, { encryption: {} })).rejects.toThrow("this node has no keys");
  const otherKeys = path.join(folder, "other.json");
  updateKeyFile(otherKeys, () => [newKey(Date.now())]);
  await mesh.startNode(node, { encryption: { keysFile: otherKeys } });
  await mesh.ready(3);
  await startWorker(node, { greet: ({ data }) => `Hello, ${String(data)}` });

  const { id } = await mesh.http.submit({ type: "greet", data: "Ada", maxAttempts: 1 });
  expect(await mesh.http.waitUntilFinished(id)).toMatchObject({
    status: "dead",
    error: { name: "CannotOpen" },
  });
  const { task: onLeader } = await taskAt(await mesh.leader(), id);
  const { task: onKeylessNode } = await taskAt(node, id);
  await mesh.waitUntilDegraded(/tasks are encrypted with .+, which this node does not have/);
  expect([onLeader?.data, onLeader?.unopened]).toEqual(['"Ada"', undefined]);
  expect(onKeylessNode?.unopened).toMatch(/this node does not have/);
  expect(JSON.parse(onKeylessNode?.data ?? "")).toMatch(/this node does not have/);

  await mesh.http.expectOk("POST", "/cluster/transfer", { to: node });
  const unreadable = await mesh.http.expectOk<typeof yearly>("GET", "/schedules/yearly");
  const copied = { ...yearly, task: { type: "process", data: unreadable.task.data } };
  for (const [body, field] of [
    [unreadable, "task.payloadHidden"],
    [copied, "task.data"],
  ] as const) {
    expect((await mesh.http.call("PUT", "/schedules/yearly", body)).body).toMatchObject({
      status: 422,
      field,
    });
  }

  await mesh.stopNode(node);
  await mesh.startNode(node);
  await mesh.http.expectOk("POST", `/tasks/${id}/retry`);
  expect(await mesh.http.waitUntilFinished(id)).toMatchObject({ result: "Hello, Ada" });
  expect(await mesh.http.expectOk("DELETE", "/schedules/yearly")).toMatchObject(yearly);
  await mesh.waitUntilHealthy();
});
