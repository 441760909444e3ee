// Tests Lua scripts that fail midway because a command is denied or a key was overwritten. No leader may trust
// the partial state, and no acknowledged task may be lost.
import { Redis } from "ioredis";
import { afterAll, expect } from "vitest";
import { RedisKeys } from "../../../../src/queue/redis/keys.js";
import { meshTests } from "../../../support/mesh-tests.js";
import { RedisServer } from "../../../support/redis-server.js";
import type { TestMesh } from "../../../support/start-mesh.js";
import { waitFor } from "../../../support/wait-for.js";

const keys = new RedisKeys("test");
let server: RedisServer;
let admin: Redis;

const meshTest = meshTests(async () => {
  server = await RedisServer.start({ appendOnly: true });
  admin = new Redis(server.url);
  await setAclRules();
  return { redis: { server, settings: { url: `redis://mesh:any@127.0.0.1:${server.port}` } } };
});
afterAll(() => admin.disconnect());

async function setAclRules(...rules: string[]): Promise<void> {
  await admin.call("ACL", "SETUSER", "mesh", "on", "nopass", "~*", "&*", "+@all", ...rules);
}

interface SubmitResult {
  readonly status: number;
  readonly id: string;
}

/** Resends tasks with idempotency keys until each is acknowledged. No task is created twice. */
function submitKeyed(mesh: TestMesh, name: string, count: number): Promise<string>[] {
  const send = async (idempotencyKey: string): Promise<SubmitResult> => {
    const item = { type: "hold", data: { ms: 0 }, idempotencyKey };
    const { status, body } = await mesh.http.call<{ id: string }>("POST", "/tasks", item);
    return { status, id: body.id };
  };
  return Array.from({ length: count }, (_, at) =>
    waitFor("the task is acknowledged", async () => {
      const { status, id } = await send(`${name}-${at}`);
      return [200, 201].includes(status) && id;
    }),
  );
}

async function expectAllCompleted(mesh: TestMesh, ids: readonly string[]): Promise<void> {
  for (const id of ids) {
    await waitFor(`${id} completed`, async () => {
      return (await mesh.http.task(id)).status === "completed";
    });
  }
  expect(new Set(ids).size).toBe(ids.length);
  const verified = await mesh.http.expectOk<{ contradictions: unknown }>("POST", "/cluster/verify");
  expect(verified).toMatchObject({ consistent: true, contradictions: [] });
}

for (const right of ["-@stream", "-zadd", "-set"]) {
  meshTest(`the Redis user loses a permission and regains it: ${right}`, async (mesh) => {
    const load = mesh.load();
    await mesh.waitForAcknowledgements(10);
    await setAclRules(right);
    const keyedSubmissions = submitKeyed(mesh, right, 6);
    await mesh.waitUntilDegraded(/NOPERM/);
    await mesh.waitForAcknowledgements(10);

    await setAclRules();

    await mesh.waitUntilHealthy();
    await load.stop();
    await expectAllCompleted(mesh, await Promise.all(keyedSubmissions));
  });
}

meshTest(
  "the Redis user loses access to the mesh's keys, and the nodes still respond",
  async (mesh) => {
    const load = mesh.load();
    await mesh.waitForAcknowledgements(10);
    await setAclRules("resetkeys", `~${keys.prefix}`, `~${keys.prefix}access:*`);

    await mesh.waitUntilDegraded(/NOPERM/);
    const listing = await mesh.http.call("GET", "/tasks");
    expect(listing).toMatchObject({ status: 503, body: { code: "redis_unavailable" } });
    await mesh.waitForAcknowledgements(10);

    await setAclRules();
    await mesh.waitUntilHealthy();
    await load.stop();
  },
);

meshTest(
  "the next leader detects a script that failed halfway under the previous one",
  async (mesh) => {
    const leader = await mesh.leader();
    const load = mesh.load();
    await mesh.waitForAcknowledgements(5);
    await load.stop();
    await setAclRules("-xadd");
    const keyedSubmissions = submitKeyed(mesh, "next", 6);
    await mesh.waitUntilDegraded(/NOPERM/);
    expect(await admin.get(keys.applied)).toMatch(/^-1 /);
    mesh.kill(leader);
    await mesh.leaderAmong([...mesh.nodes.keys()]);

    await setAclRules();

    await mesh.restart(leader);
    await mesh.waitUntilHealthy();
    await expectAllCompleted(mesh, await Promise.all(keyedSubmissions));
  },
);

meshTest("the mesh's keys are overwritten with keys of other types", async (mesh) => {
  const load = mesh.load();
  for (const key of [keys.all, keys.running, keys.applied, keys.completed, `${keys.prefix}dump`]) {
    await mesh.waitForAcknowledgements(10);
    await admin.multi().del(key).rpush(key, "mine").exec();
    await mesh.waitForAcknowledgements(10);
    await waitFor(
      "the mesh has replaced the overwritten key",
      async () => (await admin.type(key)) !== "list",
    );
    await mesh.waitUntilHealthy();
  }
  await load.stop();
});

meshTest(
  "a waiting task that is missing from Redis is restored when it is due to start",
  async (mesh) => {
    const load = mesh.load();
    await mesh.waitForAcknowledgements(5);
    await load.stop();
    const blocked = await mesh.http.submit({ type: "hold", data: { ms: 0 }, delayMs: 2_000 });
    await waitFor(
      "the task is stored in Redis",
      async () => (await admin.exists(keys.task(blocked.id))) === 1,
    );
    await admin.del(keys.task(blocked.id));

    await waitFor("the task has completed", async () => {
      const { status, body } = await mesh.http.call<{ status: string }>(
        "GET",
        `/tasks/${blocked.id}`,
      );
      return status === 200 && body.status === "completed";
    });
  },
);
