// Tests the limits of the wait for Redis: the caller's own timeout, memory, and the end of the budget.
import { expect, onTestFinished, test } from "vitest";
import { MAX_WAITING_DATA_BYTES } from "../../../../src/rpc/calls/batcher.js";
import { submissionOf } from "../../../../src/rpc/calls/submission.js";
import { ClientPool } from "../../../../src/rpc/transport/client-pool.js";
import { Session } from "../../../../src/sdk/bullmq/session.js";
import { connect } from "../../../../src/sdk/client/index.js";
import { callMesh } from "../../../support/mesh-calls.js";
import { RedisServer } from "../../../support/redis-server.js";
import { startMesh } from "../../../support/start-mesh.js";
import { waitFor } from "../../../support/wait-for.js";

const TASK = { type: "note", idempotencyKey: "order-1" };

async function startWithBudget(failoverWaitMs: number) {
  const server = await RedisServer.start({ appendOnly: true });
  const mesh = await startMesh({
    redis: { server, settings: { url: server.url, failoverWaitMs } },
  });
  onTestFinished(() => mesh.close(), 60_000);
  const nodes = [mesh.addressOf("n1")];
  const client = await connect({ nodes });
  onTestFinished(() => client.close());
  const announcedMs = async () =>
    (await mesh.http.expectOk<{ redisWaitMs?: number }>("GET", "/health/ready")).redisWaitMs;
  return { mesh, server, nodes, client, announcedMs };
}

test("the caller's own timeout applies during the wait", async () => {
  const { mesh, nodes, client, announcedMs } = await startWithBudget(60_000);
  const { id } = await client.submit("note", null);
  const hurried = await connect({ nodes, timeoutMs: 2_000 });
  onTestFinished(() => hurried.close());
  await mesh.stopRedis();
  await waitFor("the wait is announced", announcedMs);
  const patient = client.submit("note", null, { idempotencyKey: "patient" });

  await expect(client.cancel(id, { timeoutMs: 500 })).rejects.toMatchObject({ code: "timed_out" });
  await expect(hurried.submit("note", null, { idempotencyKey: "hurried" })).rejects.toMatchObject({
    name: "UnavailableError",
  });
  await expect(hurried.list()[Symbol.asyncIterator]().next()).rejects.toMatchObject({
    code: expect.toBeOneOf(["redis_unavailable", "timed_out"]) as string,
  });

  expect(await announcedMs()).toBeGreaterThan(0);
  await mesh.startRedis();
  expect((await patient).created).toBe(true);
});

test.for(["refuses connections", "is frozen"])(
  "held submissions delay no plain one while Redis %s",
  async (fault) => {
    const { mesh, server, client, announcedMs } = await startWithBudget(60_000);
    const pool = new ClientPool();
    onTestFinished(() => pool.close());
    const follower = pool.clientsFor(mesh.addressOf(await mesh.follower()));
    const post = async (path: string, body: object) =>
      expect((await mesh.http.call("POST", path, body)).status).toBeLessThan(300);
    const task = (key?: string) => ({ type: "note", data: null, idempotencyKey: key });
    const large = (key?: string) =>
      Array.from({ length: 600 }, (_, n) => ({
        ...task(key && `${key}-${n}`),
        data: "x".repeat(200),
      }));
    const callers: ((key?: string) => Promise<unknown>)[] = [
      (key) => client.submit("note", null, { idempotencyKey: key }),
      (key) => client.submitMany([task(key)], { atomic: true }),
      (key) => post("/tasks", task(key)),
      (key) =>
        callMesh(
          mesh,
          "submitTask",
          submissionOf("note", "null", { idempotencyKey: key }),
          follower,
          60_000,
        ),
    ];
    const bulkCallers: typeof callers = [
      (key) => post("/tasks/batch", large(key)),
      (key) => post("/tasks/batch?atomic=true", large(key)),
    ];
    await client.submit("note", null);
    if (fault === "is frozen") server.freeze();
    else await mesh.stopRedis();
    await waitFor("the wait is announced", announcedMs);

    const held: Promise<unknown>[] = [];
    // Each round has calls of its own, and there are more of them than a client or a stream has slots.
    for (let round = 0; round < 20; round += 1) {
      const active = round < 2 ? [...callers, ...bulkCallers] : callers;
      for (const submit of active) held.push(submit(`key-${held.length}`));
      // One at a time, they could outlast the held ones' timeouts on a busy machine.
      await Promise.all(active.map((submit) => submit()));
    }

    expect(await announcedMs()).toBeGreaterThan(0);
    if (fault === "is frozen") server.thaw();
    else await mesh.startRedis();
    await Promise.all(held);
  },
);

test("calls fail after the budget, and the next outage has a new one", async () => {
  const { mesh, client, announcedMs } = await startWithBudget(12_000);
  await mesh.stopRedis();

  const [response] = await Promise.all([
    mesh.http.call("POST", "/tasks", TASK),
    expect(client.submit("note", null, { uniqueKey: "a" })).rejects.toMatchObject({
      code: "redis_unavailable",
    }),
  ]);

  expect(response).toMatchObject({ status: 503, body: { code: "redis_unavailable" } });
  await waitFor("the wait is over", async () => (await announcedMs()) === undefined);
  expect(await mesh.http.call("GET", "/tasks")).toMatchObject({
    body: { code: "redis_unavailable" },
  });
  await mesh.startRedis();
  await mesh.waitUntilHealthy();
  // Longer than a node takes to consider the outage over.
  await (await client.submit("process", null, { delayMs: 6_000 })).result();
  await mesh.stopRedis();
  await waitFor("a new wait is announced", announcedMs);
});

test("BullMQ limits its calls only while the mesh waits for Redis", async () => {
  const { mesh, nodes, announcedMs } = await startWithBudget(60_000);
  const session = new Session({ nodes });
  onTestFinished(session.acquire());
  const admitSmall = () => session.admit(1, () => Promise.resolve("admitted"));
  let finishLarge = (): void => undefined;
  const large = session.admit(
    MAX_WAITING_DATA_BYTES,
    () => new Promise<void>((resolve) => (finishLarge = resolve)),
  );
  expect(await admitSmall()).toBe("admitted");
  await mesh.stopRedis();
  await waitFor("the wait is announced", announcedMs);
  await session.ready();

  const rejection = await waitFor("a call is rejected", () =>
    admitSmall().then(
      () => undefined,
      (error: unknown) => error,
    ),
  );

  expect(rejection).toMatchObject({ name: "UnavailableError", code: "overloaded" });
  finishLarge();
  await large;
  expect(await admitSmall()).toBe("admitted");
});
