// Kills, stops and wipes Redis under load. Submissions must still be accepted, and every acknowledged task must
// complete once Redis is back.
import { rmSync } from "node:fs";
import path from "node:path";
import { Redis } from "ioredis";
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { expectCompletedOnce, submitLoad } from "../../support/mesh-load.js";
import { MeshProcess } from "../../support/mesh-process.js";
import { RedisServer } from "../../support/redis-server.js";
import { pauseAfter, waitFor } from "../../support/wait-for.js";

/** Number of pending tasks when Redis loses its data. */
const PENDING_COUNT = Number(process.env["PENDING_TASKS"] ?? 2_000);

/** Submits tasks one after another until it is stopped. */
class SteadySubmitter {
  readonly #mesh: MeshProcess;
  readonly #queue: string;
  readonly acknowledged: string[] = [];
  readonly rejections: string[] = [];
  readonly #running: Promise<void>;
  #stopped = false;

  constructor(mesh: MeshProcess, queue: string) {
    this.#mesh = mesh;
    this.#queue = queue;
    this.#running = this.#run();
  }

  /** Resolves when `count` more tasks are acknowledged. */
  async waitForAcknowledgements(count: number): Promise<void> {
    const target = this.acknowledged.length + count;
    await waitFor(
      `${count} more submissions are accepted (refused: ${this.rejections.join(" ")})`,
      () => this.acknowledged.length >= target,
    );
  }

  async stop(): Promise<readonly string[]> {
    this.#stopped = true;
    await this.#running;
    return this.acknowledged;
  }

  async #run(): Promise<void> {
    const task = { type: "process", queue: this.#queue, data: 1 };
    while (!this.#stopped) {
      const startMs = performance.now();
      const { status, body } = await this.#mesh.http.call<{ id: string }>("POST", "/tasks", task);
      if (status === 201) this.acknowledged.push(body.id);
      else this.rejections.push(JSON.stringify(body));
      await pauseAfter(startMs);
    }
  }
}

async function waitForRedisState(mesh: MeshProcess, connected: boolean): Promise<void> {
  await waitFor(
    `the nodes ${connected ? "reach" : "miss"} Redis`,
    async () => (await mesh.http.cluster()).redis.connected === connected,
  );
}

/** Returns the contradictions that `taskmesh verify` finds. */
async function findContradictions(mesh: MeshProcess): Promise<readonly unknown[]> {
  const report = await mesh.http.expectOk<{ readonly contradictions: readonly unknown[] }>(
    "POST",
    "/cluster/verify",
  );
  return report.contradictions;
}

describe("the Redis that `up` starts", () => {
  let mesh: MeshProcess;
  beforeAll(async () => {
    mesh = await MeshProcess.start();
  }, 120_000);
  afterAll(() => mesh.close(), 60_000);

  test("is restarted after kill -9, with no submission rejected and every task completed", async () => {
    const submitter = new SteadySubmitter(mesh, "redis-killed");
    await submitter.waitForAcknowledgements(15);
    const before = mesh.redis().pid;

    process.kill(before, "SIGKILL");
    await waitFor("Redis has restarted", () => mesh.redis().pid !== before);
    await submitter.waitForAcknowledgements(15);
    await waitForRedisState(mesh, true);
    await submitter.waitForAcknowledgements(15);

    const acknowledged = await submitter.stop();
    expect(submitter.rejections).toEqual([]);
    await expectCompletedOnce(mesh.http, "redis-killed", acknowledged);
  });

  test("can be wiped without losing acknowledged, unfinished tasks", async () => {
    const slow = await Promise.all(
      Array.from({ length: 150 }, () =>
        mesh.http.submit({ type: "sleep", data: { ms: 300 }, queue: "wiped" }),
      ),
    );
    const later = await mesh.http.submit({ type: "process", delayMs: 2_000, queue: "wiped" });

    const redis = new Redis(mesh.redis().url);
    await redis.flushall();
    redis.disconnect();

    const ids = [...slow, later].map(({ id }) => id);
    await waitFor("all tasks are completed", async () => {
      const completed = await mesh.http.tasksOf("wiped", "completed");
      const done = new Set(completed.map(({ id }) => id));
      return ids.every((id) => done.has(id));
    });
  });

  test("is rebuilt with a large backlog after losing its data folder, and with the finished tasks after a wipe", async () => {
    await mesh.http.expectOk("POST", "/queues/deleted/pause");
    const ids = await submitLoad(mesh.http, {
      count: PENDING_COUNT,
      queue: "deleted",
      type: "process",
    });
    await waitFor(
      "all tasks are pending",
      async () => (await mesh.http.counts()).pending === PENDING_COUNT,
    );
    const before = mesh.redis().pid;

    // Deleted files remain open in the running process, so kill it too.
    const files = path.join(mesh.dataDir, "redis", "appendonlydir");
    rmSync(files, { recursive: true, force: true, maxRetries: 5 });
    process.kill(before, "SIGKILL");
    const killedAtMs = performance.now();
    await waitFor("Redis has restarted", () => mesh.redis().pid !== before);
    const startedAtMs = performance.now();
    await waitFor(
      "the queue in Redis is rebuilt",
      async () => (await mesh.http.counts()).pending === PENDING_COUNT,
    );
    const [downMs, rebuildMs] = [startedAtMs - killedAtMs, performance.now() - startedAtMs];
    const text = `another Redis after ${downMs.toFixed()} ms, ${PENDING_COUNT} tasks in it after ${rebuildMs.toFixed()} ms`;
    if (process.env["PENDING_TASKS"] !== undefined) process.stdout.write(`${text}\n`);

    await mesh.http.expectOk("POST", "/queues/deleted/resume");
    await expectCompletedOnce(mesh.http, "deleted", ids);
    expect(await findContradictions(mesh)).toEqual([]);

    const counts = await mesh.http.counts();

    const redis = new Redis(mesh.redis().url);
    await redis.flushall();
    redis.disconnect();

    await waitFor("the task counts are restored", async () => {
      const current = await mesh.http.counts();
      return current.completed === counts.completed && current;
    });
    await expectCompletedOnce(mesh.http, "deleted", ids);
  });
});

describe("an external Redis at REDIS_URL", () => {
  let mesh: MeshProcess;
  let redis: RedisServer;
  beforeAll(async () => {
    redis = await RedisServer.start({ appendOnly: true });
    mesh = await MeshProcess.start({ nodes: 1, env: { REDIS_URL: redis.url } });
  }, 120_000);
  afterAll(async () => {
    await mesh.close();
    await redis.stop();
  });

  test("can be unavailable for a while, with no submission rejected and every task completed", async () => {
    const submitter = new SteadySubmitter(mesh, "redis-away");
    await submitter.waitForAcknowledgements(15);

    await redis.kill();
    await waitForRedisState(mesh, false);
    await submitter.waitForAcknowledgements(60);
    await redis.restart();
    await waitForRedisState(mesh, true);
    await submitter.waitForAcknowledgements(15);

    const acknowledged = await submitter.stop();
    expect(submitter.rejections).toEqual([]);
    await expectCompletedOnce(mesh.http, "redis-away", acknowledged);
    expect(await findContradictions(mesh)).toEqual([]);
  });

  test("keeps running and keeps its keys when `up` exits", async () => {
    const { code } = await mesh.signal("SIGINT");

    expect(code).toBe(0);
    const client = new Redis(redis.url);
    expect(await client.ping()).toBe("PONG");
    expect(await client.dbsize()).toBeGreaterThan(0);
    client.disconnect();
  });
});
