// Concurrency keys and per-key limits through HTTP, the SDK and the CLI.
import { afterAll, beforeAll, expect, onTestFinished, test } from "vitest";
import { z } from "zod";
import type { QueueJson } from "../../../src/contract/resources/queue.js";
import {
  type Client,
  connect,
  defineTasks,
  task as taskType,
} from "../../../src/sdk/client/index.js";
import { createWorker } from "../../../src/sdk/worker/index.js";
import { buildCli, cli, type ProcessResult } from "../../support/built-cli.js";
import { MeshProcess } from "../../support/mesh-process.js";

const RULE = { concurrency: 2, rate: { count: 10, perMs: 1_000 } };
const STORED = { concurrency: 2, rate: { ...RULE.rate, burst: 1 }, ordered: false };

let mesh: MeshProcess;
let nodes: string[];
let client: Client;
beforeAll(async () => {
  buildCli();
  mesh = await MeshProcess.start({
    nodes: 1,
    config: { queues: { configured: { perKey: RULE } } },
  });
  await mesh.waitUntilHealthy();
  nodes = (await mesh.http.workers()).map(({ address }) => address);
  client = await connect({ nodes, timeoutMs: 20_000 });
}, 120_000);
afterAll(async () => {
  await client.close();
  await mesh.close();
});

const putQueue = (name: string, body: object): Promise<QueueJson> =>
  mesh.http.expectOk("PUT", `/queues/${name}`, body);
const runCli = (line: string): Promise<ProcessResult> =>
  cli([...line.split(" "), "--url", mesh.http.url]);

test("a new mesh applies the configured rule", async () => {
  await expect.poll(async () => (await client.queues.get("configured")).perKey).toEqual(STORED);
});

test("a rule stays until it is replaced or removed", async () => {
  const queue = await putQueue("kept", { perKey: RULE });
  expect(queue.perKey).toEqual(STORED);
  expect((await putQueue("kept", queue)).perKey).toEqual(STORED);
  expect((await putQueue("kept", { concurrency: 4 })).perKey).toEqual(STORED);
  expect((await client.queues.limit("kept", { weight: 2 })).perKey).toEqual(STORED);
  const { perKey } = await client.queues.limit("kept", {
    perKey: { ordered: true, concurrency: null },
  });
  expect(perKey).toEqual({ ...STORED, concurrency: null, ordered: true });
  expect((await putQueue("kept", { perKey: null })).perKey).toBeNull();
  expect((await client.queues.limit("kept", { perKey })).perKey).toEqual(perKey);
  expect((await client.queues.limit("kept", { perKey: null })).perKey).toBeNull();
});

test("every interface keeps the limits that a change omits", async () => {
  const all = { concurrency: 5, rate: STORED.rate, perKey: STORED };
  await client.queues.limit("partial", all);

  expect(await client.queues.limit("partial", { weight: 3 })).toMatchObject({ ...all, weight: 3 });
  expect(await putQueue("partial", { perKey: { concurrency: 2 } })).toMatchObject({
    ...all,
    weight: 3,
  });
  await runCli("queue set partial --weight 4");
  expect(await client.queues.get("partial")).toMatchObject({ ...all, weight: 4 });
  expect(await client.queues.limit("partial", { rate: null })).toMatchObject({
    ...all,
    rate: null,
    weight: 4,
  });
  await expect(client.queues.limit("partial", { concurrency: 0 })).rejects.toThrow("at least 1");
  expect((await runCli("queue set partial --weight 2 --weight 3")).stderr).toContain(
    "more than once",
  );
  await expect(client.queues.limit("partial", {})).rejects.toThrow("remove one with null");
  await expect(putQueue("partial", {})).rejects.toThrow("remove one with null");
});

test.each<[string, unknown]>([
  ["perKey", 2],
  ["perKey", []],
  ["perKey.concurrency", { concurrency: -1 }],
  ["perKey.concurrency", { concurrency: 0 }],
  ["perKey.concurrency", { concurrency: 1_000_001 }],
  ["perKey.concurrency", { concurrency: 2, ordered: true }],
  ["perKey.rate.count", { rate: { count: 0, perMs: 1 } }],
  ["perKey.rate.perMs", { rate: { count: 1, perMs: 0.5 } }],
  ["perKey.ordered", { ordered: "yes" }],
  ["perKey.order", { order: true }],
])("rejects the field %s of the rule %j", async (field, perKey) => {
  expect(await mesh.http.call("PUT", "/queues/bad", { perKey })).toMatchObject({
    status: 422,
    body: { field },
  });
  await expect(client.queues.limit("bad", { perKey: perKey as never })).rejects.toMatchObject({
    code: "invalid_field",
    field,
  });
});

test.each(["", "k".repeat(257), "a\nb", "\ud800", 7])("rejects invalid key %#", async (key) => {
  const options = { concurrencyKey: key as string };
  const task = { type: "process", ...options };
  for (const [method, path, body, field] of [
    ["POST", "/tasks", task, "concurrencyKey"],
    ["PUT", "/schedules/bad", { cron: "@daily", task }, "task.concurrencyKey"],
    ["POST", "/tasks/actions", { action: "cancel", filter: options }, "filter.concurrencyKey"],
  ] as const) {
    expect(await mesh.http.call(method, path, body)).toMatchObject({
      status: 422,
      body: { field },
    });
  }
  const error = { code: "invalid_field", field: "concurrencyKey" };
  await expect(client.submit("process", "", options)).rejects.toMatchObject(error);
  await expect(listedKeys(options)).rejects.toMatchObject(error);
});

async function listedKeys(filter: Parameters<Client["list"]>[0]): Promise<(string | null)[]> {
  const keys: (string | null)[] = [];
  for await (const task of client.list(filter)) keys.push(task.concurrencyKey);
  return keys;
}

test("lists and bulk actions match one key exactly", async () => {
  const queue = "filtered";
  const keys = ["a", "b", "a,b", null, "A", 'ü "quoted":|', "a"];
  await client.queues.pause(queue);
  const batch = keys.map((concurrencyKey) => ({ type: "process", queue, concurrencyKey }));
  expect(await mesh.http.expectOk("POST", "/tasks/batch", batch)).toMatchObject({
    results: batch.map((task) => ({ task })),
  });
  await expect.poll(() => listedKeys({ queue, order: "oldest" })).toEqual(keys);

  expect(await listedKeys({ queue, status: "pending", concurrencyKey: "a" })).toEqual(["a", "a"]);
  expect(await listedKeys({ text: "quoted" })).toEqual([keys[5]]);
  expect(await mesh.http.expectOk("GET", "/tasks?concurrencyKey=a,b")).toMatchObject({
    tasks: [{ concurrencyKey: "a,b" }],
  });
  for (const dryRun of [true, false]) {
    const body = { action: "cancel", filter: { queue, concurrencyKey: "a" }, dryRun };
    expect(await mesh.http.expectOk("POST", "/tasks/actions", body)).toMatchObject({ count: 2 });
  }
  expect(await listedKeys({ queue, status: "cancelled" })).toEqual(["a", "a"]);
});

test("schema validation does not reorder the tasks of a key", async () => {
  const data = z.string().refine((text) => Promise.resolve(text !== "invalid"));
  const tasks = defineTasks({ process: taskType({ data }), sleep: taskType<{ ms: number }>() });
  const typed = await connect({ nodes, tasks, timeoutMs: 20_000 });
  onTestFinished(() => typed.close());
  const options = { concurrencyKey: "typed" };

  await typed.submitMany([
    { type: "process", data: "first", ...options },
    { type: "process", data: "invalid", ...options },
    { type: "sleep", data: { ms: 0 }, ...options },
  ]);

  await expect.poll(() => listedKeys(options)).toHaveLength(2);
  expect(await mesh.http.expectOk("GET", "/tasks?concurrencyKey=typed&order=oldest")).toMatchObject(
    { tasks: [{ type: "process" }, { type: "sleep" }] },
  );
});

test("a handler sees the key of a submitted or scheduled task", async () => {
  const seen = new Set<string | undefined>();
  const worker = createWorker({
    nodes,
    handlers: { keyed: (task) => void seen.add(task.concurrencyKey) },
  });
  onTestFinished(() => worker.stop());
  await worker.start();

  await client.submit("keyed", null);
  await client.submit("keyed", null, { concurrencyKey: "direct" });
  const task = { type: "keyed", data: null, concurrencyKey: "scheduled" };
  await client.schedules.put("keyed", { cron: "* * * * * *", task });

  await expect.poll(() => seen).toEqual(new Set([undefined, "direct", "scheduled"]));
  await client.schedules.delete("keyed");
});

test("the CLI sets, keeps and removes a rule", async () => {
  await runCli("queue set cli --key-concurrency 1 --key-rate 5/s --key-burst 3 --key-ordered");
  expect((await runCli("queue set cli --weight 2")).stdout).toContain(
    "cli per key: ordered, concurrency 1, rate 5/1s",
  );
  expect((await client.queues.get("cli")).perKey?.rate?.burst).toBe(3);
  expect((await runCli("queue set cli --key-burst 3")).stderr).toContain("needs --key-rate");
  await runCli("queue set cli --clear-key-limits");
  expect((await client.queues.get("cli")).perKey).toBeNull();
});

test("the CLI submits, schedules and selects by key", async () => {
  await runCli("submit process --delay 1h --concurrency-key cli");
  expect((await runCli("tasks cancel --concurrency-key cli --yes")).stdout).toBe("1 cancelled\n");
  await runCli("schedule cli --cron @yearly --type process --concurrency-key cli");
  expect((await client.schedules.get("cli")).task.concurrencyKey).toBe("cli");
});
