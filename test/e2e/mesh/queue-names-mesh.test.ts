// Tests that a queue leaves nothing behind once it is obliterated or no longer used.
import { setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";
import { setDefaultBackendFactory } from "bullmq";
import { Redis } from "ioredis";
import { afterAll, beforeAll, describe, expect, onTestFinished, test, vi } from "vitest";
import { TaskDepthReader } from "../../../src/node/reads/task-depths.js";
import { RedisKeys } from "../../../src/queue/redis/keys.js";
import { QueueReader } from "../../../src/queue/redis/queue-reader.js";
import { SUPPORTED_VERSION } from "../../../src/queue/state/mesh-version.js";
import { openQueue } from "../../../src/sdk/bullmq/factory.js";
import { taskmeshBackend } from "../../../src/sdk/bullmq/index.js";
import { meshQueueName, NAME_KEY } from "../../../src/sdk/bullmq/names.js";
import { Session } from "../../../src/sdk/bullmq/session.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { waitFor } from "../../support/wait-for.js";
import {
  Application,
  gate,
  HOUR_MS,
  type TestQueue,
  waitForCounts,
} from "../sdk/bullmq/application.js";

const DAY_MS = 24 * HOUR_MS;
const KEYS = new RedisKeys("test");

let mesh: TestMesh;
let redis: Redis;
let session: Session;

beforeAll(async () => {
  mesh = await startMesh({ nodes: 1 });
  await waitFor("the mesh is upgraded", () => mesh.http.supportsVersion(SUPPORTED_VERSION));
  redis = new Redis(mesh.redis.url);
  session = new Session({ nodes: mesh.addressOf("n1"), timeoutMs: 60_000 });
});
afterAll(async () => {
  setDefaultBackendFactory(undefined);
  redis.disconnect();
  await session.acquire()();
  await mesh.close();
});

/** Each has its own connection, and so shares nothing with the others. */
function newApplication(name: string): Application {
  setDefaultBackendFactory(taskmeshBackend({ nodes: mesh.addressOf("n1"), timeoutMs: 60_000 }));
  const app = new Application(name, { host: "127.0.0.1", port: 1 });
  onTestFinished(() => app.close());
  return app;
}

async function listed(withVariables = false): Promise<string[]> {
  const { queues } = await session.call("listQueues", { limit: 1_000, after: "", withVariables });
  return queues.map(({ controls }) => controls?.name ?? "");
}

async function metricsText(): Promise<string> {
  const [target] = await mesh.http.expectOk<{ targets: string[] }[]>("GET", "/metrics/targets");
  return (await fetch(`http://${target?.targets[0]}/metrics`)).text();
}

/** The names of the keys and the members of the sorted sets. */
async function namesInRedis(): Promise<string[]> {
  const keys = await redis.keys("*");
  const members = keys.map(async (key) =>
    (await redis.type(key)) === "zset" ? redis.zrange(key, "0", "-1") : [],
  );
  return [...keys, ...(await Promise.all(members)).flat()];
}

describe("an obliterated queue", () => {
  test("leaves the lists, the metrics and Redis immediately", async () => {
    const app = newApplication("gone");
    const queues = Array.from({ length: 30 }, (_, n) =>
      app.queue({}, n % 2 === 0 ? `gone-${n}` : `{gone} ${n}`),
    );
    const worker = app.worker(() => Promise.resolve(), {}, "gone-0");
    for (const queue of queues) {
      await queue.add("a", {}, { jobId: "own" });
      await queue.add("b", {}, { delay: HOUR_MS });
      await queue.setGlobalConcurrency(2);
    }
    await waitForCounts(queues[0] as TestQueue, { completed: 1 });
    expect(await listed()).toHaveLength(queues.length);
    expect(await metricsText()).toContain('queue="gone-0"');

    await Promise.all(queues.map((queue) => queue.obliterate()));

    // A queue with a worker keeps the variable that names its owner.
    expect([await listed(), await listed(true)]).toEqual([[], ["gone-0"]]);
    expect(await metricsText()).not.toContain("gone");
    const statistics = await mesh.http.expectOk<{ queues: object }>("GET", "/statistics");
    expect(statistics.queues).toEqual({});
    expect(await mesh.http.expectOk("GET", "/queues/gone-0")).toMatchObject({
      counts: { pending: 0, completed: 0 },
    });
    await worker.close();
    await expect.poll(() => queues[0]?.getWorkersCount()).toBe(0);
    await queues[0]?.obliterate();
    expect(await listed(true)).toEqual([]);
    expect((await namesInRedis()).filter((name) => name.includes("gone"))).toEqual([]);
  });

  test("is not brought back into the statistics by a count that began earlier", async () => {
    const queue = newApplication("late").queue();
    await queue.add("a", {}, { delay: HOUR_MS });
    await waitForCounts(queue, { delayed: 1 });
    const obliterated = gate();
    const statusCounts = Reflect.get(QueueReader.prototype, "statusCounts");
    let isHeld = false;
    const reads = vi.spyOn(TaskDepthReader.prototype, "read");
    vi.spyOn(QueueReader.prototype, "statusCounts").mockImplementation(async function (names) {
      const counts = await statusCounts.call(this, names);
      isHeld = true;
      await obliterated.opened;
      return counts;
    });
    onTestFinished(() => void vi.restoreAllMocks());
    await waitFor("a count is in flight", async () => {
      // Redis is counted only after it has changed.
      await queue.add("b", {});
      return isHeld;
    });

    await queue.obliterate();
    obliterated.open();
    await Promise.all(reads.mock.results.map(({ value }) => value as Promise<unknown>));

    expect(await mesh.http.expectOk("GET", "/statistics")).toHaveProperty("queues", {});
  });

  test("stays listed if it has a task of another client", async () => {
    const queue = newApplication("shared").queue();
    await queue.add("a", {});
    await mesh.http.submit({ type: "note", queue: "shared", delayMs: 30 * DAY_MS });

    await queue.obliterate();

    expect(await listed()).toContain("shared");
  });

  test("is listed again with its next job, and gets its name back", async () => {
    const name = "{again}";
    const producer = newApplication(name);
    const [queue, flows] = [producer.queue(), producer.flows()];
    const other = newApplication(name).queue();
    const meshQueue = openQueue(session, name);
    const storedName = async () => (await meshQueue.read(meshQueue.variable(NAME_KEY)))?.value;
    await queue.add("a", {});

    for (const add of [
      () => queue.add("a", {}, { jobId: "own" }),
      () => flows.add({ name: "a", queueName: name }),
      () => queue.upsertJobScheduler("a", { every: HOUR_MS }),
    ]) {
      await other.obliterate();
      expect([await storedName(), await listed()]).toEqual([undefined, ["shared"]]);

      await add();

      expect(await storedName()).toBe(`bull:${name}`);
      expect(await listed()).toContain(meshQueueName(name));
    }
    await other.obliterate();
  });
});

test("a process does not keep the queues that it has closed", async () => {
  setFlagsFromString("--expose_gc");
  const collectGarbage = runInNewContext("gc") as () => void;
  const open = openQueue(session, "open");
  const closed = new WeakRef(openQueue(session, "closed"));

  await waitFor("the closed queue is collected", () => {
    collectGarbage();
    return closed.deref() === undefined;
  });

  expect(openQueue(session, "open")).toBe(open);
});

test("a queue is forgotten after a week without tasks, settings, schedules or workers", async () => {
  const app = newApplication("week");
  const names = ["scheduled", "served", "settings", "unused", "used-later", "waiting"];
  const queueOf = (name: string): TestQueue => app.queue({}, name);
  const addAndRemove = async (name: string) => (await queueOf(name).add("a", {})).remove();
  for (const name of names) await addAndRemove(name);
  await queueOf("waiting").add("a", {});
  await queueOf("settings").setGlobalConcurrency(1);
  const schedule = { cron: "0 0 29 2 *", task: { type: "note", queue: "scheduled" } };
  await mesh.http.expectOk("PUT", "/schedules/leap-day", schedule);
  app.worker(() => Promise.resolve(), {}, "served");
  const lastUseMs = async (name: string) => Number(await redis.zscore(KEYS.queuesUsed, name));
  const restartAfter = async (days: number): Promise<void> => {
    await mesh.stopNode("n1");
    mesh.clocksOf("n1").aheadMs = days * DAY_MS;
    await mesh.startNode("n1");
    await mesh.leader();
  };
  await waitFor("the queues were checked", async () => (await lastUseMs("waiting")) > 0);

  await restartAfter(6);
  await addAndRemove("used-later");
  await waitFor(
    "its use is known",
    async () => (await lastUseMs("used-later")) > Date.now() + DAY_MS,
  );
  expect(await listed()).toContain("unused");
  await restartAfter(8);
  await waitFor("the queue is forgotten", async () => !(await listed()).includes("unused"));

  expect(await listed()).toEqual([...names.filter((name) => name !== "unused"), "shared"].sort());
  expect(await lastUseMs("unused")).toBe(0);
  expect(await listed(true)).toContain("unused");
  // As on Redis, only `obliterate` restarts the job numbers.
  expect((await queueOf("unused").add("a", {})).id).toBe("2");
  expect(await listed()).toContain("unused");
}, 120_000);
