// Tests POST /cluster/verify on a real mesh. It must report nothing under load and detect all tampering.
import { Redis } from "ioredis";
import { afterAll, beforeAll, describe, expect, type MockInstance, test, vi } from "vitest";
import { TaskStatus } from "../../../src/gen/mesh/v1/task.js";
import { RedisKeys } from "../../../src/queue/redis/keys.js";
import { RedisScrubber } from "../../../src/queue/redis/scrubber.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { waitFor } from "../../support/wait-for.js";

interface VerifyResult {
  readonly consistent: boolean;
  readonly tasks: number;
  readonly assignments: number;
  readonly contradictionCount: number;
  readonly contradictions: readonly { readonly taskId: string | null; readonly text: string }[];
}

const keys = new RedisKeys("test");
let mesh: TestMesh;
let redis: Redis;
let findDamage: MockInstance;
beforeAll(async () => {
  // Otherwise Redis would be repaired before the audit's other checks could see the tampering.
  vi.spyOn(RedisScrubber.prototype, "step").mockResolvedValue({ damage: [], isPassOver: true });
  findDamage = vi.spyOn(RedisScrubber.prototype, "findDamage").mockResolvedValue([]);
  mesh = await startMesh();
  redis = new Redis(mesh.redis.url);
});
afterAll(async () => {
  redis.disconnect();
  await mesh.close();
  vi.restoreAllMocks();
});

const verify = (): Promise<VerifyResult> => mesh.http.expectOk("POST", "/cluster/verify");

/** A transaction whose changes to these sets the ledger does not notice. */
const tamperWith = (...sets: string[]) => redis.multi().zrem(keys.ledger, ...sets);

/** Starts a task that keeps running for the whole test. */
async function startLongTask(): Promise<string> {
  const { id } = await mesh.http.submit({ type: "hold", data: { ms: 60_000 } });
  await waitFor("the task is running", async () => (await mesh.http.task(id)).status === "running");
  return id;
}

describe("an audit of the mesh", () => {
  test("finds no contradictions under load", async () => {
    const longTaskId = await startLongTask();
    const items = Array.from({ length: 300 }, (_, at) => ({ type: "hold", data: { ms: at % 50 } }));
    const load = mesh.http.expectOk("POST", "/tasks/batch", items);
    const results = [await verify()];
    await load;
    await waitFor("all other tasks have finished", async () => {
      results.push(await verify());
      const { pending, running: runningCount } = await mesh.http.counts();
      return pending + runningCount === 1;
    });
    await mesh.http.expectOk("DELETE", `/tasks/${longTaskId}`);

    expect(results.flatMap(({ contradictions }) => contradictions)).toEqual([]);
    expect(results.some(({ assignments }) => assignments > 0)).toBe(true);
    // A task is acknowledged once it is in the log, and reaches Redis later.
    await waitFor("the audit counts every task", async () => (await verify()).tasks === 301);
  });

  test("finds an unfinished task that vanished from Redis with its index entries, and ignores a finished one", async () => {
    const keyed = { type: "hold", data: { ms: 0 }, delayMs: 600_000, idempotencyKey: "lost" };
    const { id } = await mesh.http.submit(keyed);
    const finished = await mesh.http.submit({ type: "hold", data: { ms: 0 } });
    await waitFor(
      "the task has completed",
      async () => (await mesh.http.task(finished.id)).status === "completed",
    );
    expect(await verify()).toMatchObject({ contradictions: [] });
    const sets = [keys.all, keys.scheduled, keys.due];
    const state = await redis.getBuffer(keys.task(id));
    const scores = await Promise.all(sets.map((set) => redis.zscore(set, id)));
    const listing = [...sets, keys.completed, keys.endedCompleted];
    const removal = tamperWith(...listing).del(keys.task(id), keys.task(finished.id));
    for (const set of listing) removal.zrem(set, id, finished.id);
    await removal.exec();
    await redis.zincrby(keys.counts("default"), -1, String(TaskStatus.SCHEDULED));
    await redis.zincrby(keys.counts("default"), -1, String(TaskStatus.COMPLETED));

    const { contradictions } = await verify();

    const text = "is unfinished according to the log, but not in Redis";
    expect(contradictions).toEqual([{ taskId: id, text }]);
    const repair = tamperWith(...sets).set(keys.task(id), state ?? "");
    for (const [at, set] of sets.entries()) repair.zadd(set, scores[at] ?? "", id);
    await repair.exec();
    await redis.zincrby(keys.counts("default"), 1, String(TaskStatus.SCHEDULED));
    expect(await verify()).toMatchObject({ contradictions: [] });
  });

  test("finds a wrong count under load, with no false positives", async () => {
    const { id } = await mesh.http.submit({ type: "hold", data: { ms: 0 }, queue: "quiet" });
    await waitFor(
      "the task has completed",
      async () => (await mesh.http.task(id)).status === "completed",
    );
    await redis.zincrby(keys.counts("quiet"), 1, String(TaskStatus.COMPLETED));
    const items = Array.from({ length: 300 }, (_, at) => ({ type: "hold", data: { ms: at % 50 } }));
    const load = mesh.http.expectOk("POST", "/tasks/batch", items);

    const { contradictions } = await verify();

    await load;
    const text = "2 completed tasks are counted in the queue quiet, which has 1";
    expect(contradictions).toEqual([{ taskId: null, text }]);
    await redis.zincrby(keys.counts("quiet"), -1, String(TaskStatus.COMPLETED));
  });

  test("finds a running task that is missing from Redis", async () => {
    const id = await startLongTask();
    await tamperWith(keys.all).del(keys.task(id)).zrem(keys.all, id).exec();

    const { consistent, contradictions } = await verify();

    expect(consistent).toBe(false);
    const texts = contradictions.filter(({ taskId }) => taskId === id).map(({ text }) => text);
    expect(texts).toContain("is listed in running, and is no task");
    expect(texts.some((text) => /^is run by n\d .* is not running in Redis$/.test(text))).toBe(
      true,
    );
  });

  test("finds a task that is running only according to Redis", async () => {
    const id = await startLongTask();
    const state = (await redis.getBuffer(keys.task(id))) ?? Buffer.alloc(0);
    await mesh.http.expectOk("DELETE", `/tasks/${id}`);

    await redis.set(keys.task(id), state);

    const { contradictions } = await verify();
    const texts = contradictions.filter(({ taskId }) => taskId === id).map(({ text }) => text);
    expect(texts.some((text) => /^runs on n\d .* without an owner$/.test(text))).toBe(true);
  });

  test("finds an applied index that does not match the log", async () => {
    const before = (await redis.get(keys.applied)) ?? "";
    const [index, , last] = before.split(" ");
    await redis.set(keys.applied, `${index ?? ""} 999 ${last ?? ""}`);

    const { contradictions } = await verify();

    expect(contradictions.some(({ text }) => text.includes("with term 999"))).toBe(true);
    await redis.set(keys.applied, before);
  });

  test("finds a missing payload, and has Redis rebuilt", async () => {
    findDamage.mockRestore();
    const { id } = await mesh.http.submit({
      type: "note",
      data: "x".repeat(20_000),
      delayMs: 600_000,
    });
    await waitFor("the payload is deleted", async () => (await redis.del(keys.data(id))) === 1);

    const text = `the key data:${id} is missing, so Redis is being rebuilt from the log`;
    expect((await verify()).contradictions).toContainEqual({ taskId: null, text });
    await waitFor("Redis is consistent", async () => (await verify()).consistent);
  });
});
