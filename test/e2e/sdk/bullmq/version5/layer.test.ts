// Runs programs on BullMQ 5 on Redis, and on BullMQ 6 with the layer that restores its API, and compares the results.
import { EventEmitter } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import path from "node:path";
import type * as Bullmq6 from "bullmq";
import * as bullmq5 from "bullmq5";
import { afterAll, beforeAll, expect, onTestFinished, test, vi } from "vitest";
import type * as Sdk from "../../../../../src/sdk/bullmq/index.js";
import { buildCli, packageRoot } from "../../../../support/built-cli.js";
import { RedisServer } from "../../../../support/redis-server.js";
import { startMesh, type TestMesh } from "../../../../support/start-mesh.js";
import { bundleBullmq } from "./bundle.js";
import { type Context, type Program, PROGRAMS } from "./programs.js";

const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-bullmq5-"));
let mesh: TestMesh;
let redis: RedisServer;
let bullmq6: typeof Bullmq6;
let newest: typeof Bullmq6;
let onMesh: Bullmq6.BackendFactory;
let runs = 0;

beforeAll(async () => {
  buildCli();
  // The layer changes the classes that it sees, so it gets copies that no other test file uses.
  const load = createRequire(import.meta.url);
  const { taskmeshBackend } = load(
    path.join(packageRoot, "dist/sdk/bullmq/index.cjs"),
  ) as typeof Sdk;
  bullmq6 = load(
    await bundleBullmq("bullmq-older", path.join(folder, "6.cjs"), "cjs"),
  ) as typeof Bullmq6;
  newest = load(await bundleBullmq("bullmq", path.join(folder, "newest.cjs"))) as typeof Bullmq6;
  // A pattern that is evaluated in the wrong zone must get another time.
  vi.stubEnv("TZ", "America/Lima");
  [mesh, redis] = await Promise.all([startMesh({ nodes: 1 }), RedisServer.start()]);
  onMesh = taskmeshBackend({ nodes: mesh.addressOf("n1"), timeoutMs: 60_000, compat: 5 });
}, 300_000);

afterAll(async () => {
  Reflect.deleteProperty(EventEmitter.prototype, "backend");
  vi.unstubAllEnvs();
  await Promise.all([mesh.close(), redis.stop()]);
  rmSync(folder, { recursive: true });
});

function contextOf(copy: unknown, factory?: Bullmq6.BackendFactory): Context {
  if (copy !== bullmq5) (copy as typeof Bullmq6).setDefaultBackendFactory(factory);
  const bullmq = copy as typeof bullmq5;
  const track: Context["track"] = (object) => {
    onTestFinished(() => object.close());
    return object;
  };
  const options = { connection: { host: "127.0.0.1", port: redis.port } };
  return { bullmq, options, track, queue: track(new bullmq.Queue(`q${(runs += 1)}`, options)) };
}

test.for(PROGRAMS.map((program): [string, Program] => [program.title, program]))(
  "%s",
  async ([, { run, expected }]) => {
    const reference = await run(contextOf(bullmq5));
    expect(reference).toMatchObject(expected);
    expect(await run(contextOf(bullmq6, onMesh)), "CommonJS").toEqual(reference);
    expect(await run(contextOf(newest, onMesh)), "newest, ES modules").toEqual(reference);
    expect(await run(contextOf(bullmq6)), "left on Redis").toEqual(reference);
  },
);

test("BullMQ 5's classes have no other public member that is missing", () => {
  const { queue, options, track, bullmq } = contextOf(bullmq6, onMesh);
  track(new bullmq.Worker(queue.name, null, options));
  track(new bullmq.FlowProducer(options));
  const missing = (["Queue", "Worker", "QueueEvents", "FlowProducer", "Job"] as const).flatMap(
    (name) => {
      const members: string[] = [];
      for (let one: object | null = bullmq5[name].prototype; one; one = Reflect.getPrototypeOf(one))
        members.push(...Object.getOwnPropertyNames(one));
      return members.filter((member) => !(member in bullmq6[name].prototype));
    },
  );
  const notPublic = ["createScripts", "getTracedNextJob", "isInList", "isInZSet"];
  expect([...new Set(missing)].sort()).toEqual(notPublic);
});

test("adding a repeatable job updates the scheduler that has its key of an early release", async () => {
  const { queue } = contextOf(bullmq6, onMesh);
  const pattern = "0 0 1 1 *";
  const key = `report:own::UTC:${pattern}`;
  await queue.upsertJobScheduler(key, { pattern, tz: "UTC" }, { name: "report", data: 1 });
  await queue.add("report", 2, { jobId: "own", repeat: { pattern, tz: "UTC" } });
  expect(await queue.getRepeatableJobs()).toMatchObject([{ key }]);
  expect(await queue.getDelayed()).toMatchObject([{ repeatJobKey: key, data: 2 }]);
  expect(await queue.removeRepeatable("report", { pattern, tz: "UTC" }, "own")).toBe(true);
});

test("adding the same repeatable job again updates its data, as in BullMQ 5.13", async () => {
  const { queue } = contextOf(bullmq6, onMesh);
  const opts = { repeat: { every: 10_000_000_000 } };
  const { id } = await queue.add("report", 1, opts);
  await queue.add("report", 2, opts);
  expect(await queue.getDelayed()).toMatchObject([{ id, data: 2 }]);
});

test("a jobId can contain colons, as in BullMQ 5.13", async () => {
  const { queue } = contextOf(newest, onMesh);
  const jobId = "retry:order:7:charge";
  for (const data of [1, 2]) await queue.add("step", data, { jobId, delay: 3_600_000 });
  expect(await queue.getJob(jobId)).toMatchObject({ id: jobId, data: 1, opts: { jobId } });
  expect([await queue.remove(jobId), await queue.count()]).toEqual([1, 0]);
  await expect(queue.add("step", 1, { jobId, priority: 0.5 })).rejects.toThrow("float");
});

test("BullMQ 5 and the layer share one repeatable job on Redis", async () => {
  const { queue, options, track } = contextOf(bullmq6);
  const old = track(new bullmq5.Queue(queue.name, options));
  for (const one of [queue, old, queue]) {
    await one.add("report", {}, { repeat: { every: 10_000_000_000 } });
    expect([await old.getDelayedCount(), await old.getJobSchedulersCount()]).toEqual([1, 1]);
  }
});

test("the newest BullMQ's telemetry counts the same added jobs as on Redis", async () => {
  const count = async (factory?: Bullmq6.BackendFactory): Promise<number[]> => {
    const {
      bullmq,
      queue: { name },
      options,
      track,
    } = contextOf(newest, factory);
    let added = 0;
    const telemetry = {
      tracer: {
        startSpan: () => ({
          setAttributes() {},
          setSpanOnContext() {},
          recordException() {},
          end() {},
        }),
      },
      contextManager: {
        active() {},
        with: (_: unknown, run: () => unknown) => run(),
        getMetadata() {},
      },
      meter: { createCounter: () => ({ add: (value: number) => (added += value) }) },
    } as unknown as bullmq5.Telemetry;
    const queue = track(new bullmq.Queue(name, { ...options, telemetry }));
    await queue.add("one", {});
    const orphan = {
      name: "orphan",
      data: {},
      opts: { parent: { id: "none", queue: `bull:${name}` } },
    };
    await queue.addBulk([
      ...Array.from({ length: 10 }, () => ({ name: "bulk", data: {} })),
      orphan,
    ]);
    const beforeFailure = added;
    // The first nine fill a transaction. The mesh rejects the last job's size, and Redis the type of its key.
    const large = { name: "large", data: "x".repeat(1_000_000) };
    const rejected = { name: "x".repeat(17_000_000), data: {}, opts: { delay: 60_000 } };
    if (factory === undefined) await (await queue.client).set(queue.toKey("delayed"), "");
    const failing = queue.addBulk([...Array.from({ length: 9 }, () => large), rejected]);
    await expect(failing).rejects.toThrow(/WRONGTYPE|bytes/);
    return [beforeFailure, added, await queue.getWaitingCount()];
  };
  expect(await count()).toEqual([11, 20, 20]);
  expect(await count(onMesh)).toEqual([11, 20, 20]);
});
