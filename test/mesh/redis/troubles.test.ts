// Tests Redis faults under load. The mesh must report why it is degraded, keep accepting and running tasks, and
// recover automatically without losing or repeating any.
import { afterAll, expect } from "vitest";
import { submitLoad } from "../../support/mesh-load.js";
import { meshStories } from "../../support/mesh-stories.js";
import { RedisProxy } from "../../support/redis-proxy.js";
import { RedisServer, SLOW_LOADING } from "../../support/redis-server.js";
import type { TestMesh } from "../../support/start-mesh.js";
import { waitFor } from "../../support/wait-for.js";

const PASSWORD = "first";
/** The number of tasks to acknowledge before, during and after a fault. */
const MEANWHILE = 30;

let proxy: RedisProxy;
afterAll(() => proxy.close());

const story = meshStories(async () => {
  const args = ["--enable-debug-command", "yes"];
  const server = await RedisServer.start({ appendOnly: true, password: PASSWORD, args });
  proxy = await RedisProxy.start(server);
  return { redis: { server, settings: { url: proxy.url, password: PASSWORD } } };
});

interface Trouble {
  readonly begin: (redis: RedisServer) => unknown;
  /** The reason that /health reports. */
  readonly reason: RegExp;
  /** Ends the fault, unless it clears automatically. */
  readonly end?: (redis: RedisServer) => unknown;
}

/** Injects the fault, with load running from before it starts until the mesh has recovered. */
async function suffer(mesh: TestMesh, { begin, reason, end }: Trouble): Promise<void> {
  const from = mesh.history.submissions.length;
  const load = mesh.load();
  await mesh.workGoesOn(MEANWHILE);

  const begun = begin(mesh.redis);
  await mesh.degraded(reason);
  await mesh.workGoesOn(MEANWHILE);
  await begun;
  await end?.(mesh.redis);
  await mesh.healthy();

  await mesh.workGoesOn(MEANWHILE);
  await load.stop();
  const submissions = mesh.history.submissions.slice(from);
  expect(submissions.filter(({ kind }) => kind !== "acknowledged")).toEqual([]);
}

story("the Redis password is changed, and its clients are disconnected", (mesh) =>
  suffer(mesh, {
    begin: (redis) => redis.changePassword("second"),
    reason: /cannot reach Redis: WRONGPASS/,
    end: (redis) => redis.changePassword(PASSWORD),
  }),
);

story("Redis becomes a read-only replica", (mesh) =>
  suffer(mesh, {
    begin: (redis) => redis.ask((client) => client.replicaof("127.0.0.1", 1)),
    reason: /READONLY/,
    end: (redis) => redis.ask((client) => client.replicaof("NO", "ONE")),
  }),
);

story("Redis rejects writes because it has too few replicas", (mesh) =>
  suffer(mesh, {
    begin: (redis) => redis.set("min-replicas-to-write", 1),
    reason: /behind the log: .*NOREPLICAS/,
    end: (redis) => redis.set("min-replicas-to-write", 0),
  }),
);

story("Redis is blocked for 3 seconds", (mesh) =>
  suffer(mesh, {
    begin: (redis) => redis.ask((client) => client.call("DEBUG", "SLEEP", "3")),
    reason: /Redis/,
  }),
);

story("Redis is frozen", (mesh) =>
  suffer(mesh, {
    begin: (redis) => redis.freeze(),
    reason: /cannot reach Redis/,
    end: (redis) => redis.thaw(),
  }),
);

story("Redis is killed, restarts and takes time to load its data", async (mesh) => {
  await submitLoad(mesh.http, { count: 1_500, queue: "loading", type: "process" });
  await mesh.redis.compact();
  await suffer(mesh, {
    begin: (redis) => redis.restart(SLOW_LOADING),
    reason: /cannot reach Redis: LOADING/,
  });
});

story("Redis is flushed repeatedly", async (mesh) => {
  const from = mesh.history.submissions.length;
  const load = mesh.load();
  for (let time = 0; time < 3; time += 1) {
    await mesh.workGoesOn(MEANWHILE);
    await mesh.wipeRedis();
  }
  await mesh.workGoesOn(MEANWHILE);
  await mesh.healthy();
  await load.stop();
  const submissions = mesh.history.submissions.slice(from);
  expect(submissions.filter(({ kind }) => kind !== "acknowledged")).toEqual([]);
});

story("connections break after a script has run and before its response arrives", async (mesh) => {
  const from = mesh.history.submissions.length;
  const load = mesh.load();
  for (let time = 1; time <= 10; time += 1) {
    await mesh.workGoesOn(5);
    proxy.loseResponses(2);
    await waitFor("the proxy has dropped the responses", () => proxy.lost >= 2 * time);
  }
  await mesh.healthy();
  await load.stop();
  const submissions = mesh.history.submissions.slice(from);
  expect(submissions.filter(({ kind }) => kind !== "acknowledged")).toEqual([]);
});
