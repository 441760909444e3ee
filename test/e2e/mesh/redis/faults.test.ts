// Tests Redis faults under load. The mesh must report why it is degraded, keep accepting and running tasks, and
// recover automatically without losing or repeating any.
import { afterAll, expect } from "vitest";
import { meshTests } from "../../../support/mesh-tests.js";
import { RedisProxy } from "../../../support/redis-proxy.js";
import { RedisServer, SLOW_LOADING } from "../../../support/redis-server.js";
import type { TestMesh } from "../../../support/start-mesh.js";
import { waitFor } from "../../../support/wait-for.js";

const PASSWORD = "first";
/** The number of tasks to acknowledge before, during and after a fault. */
const TASKS_PER_PHASE = 12;

let proxy: RedisProxy;
afterAll(() => proxy.close());

const meshTest = meshTests(async () => {
  const args = ["--enable-debug-command", "yes"];
  const server = await RedisServer.start({ appendOnly: true, password: PASSWORD, args });
  proxy = await RedisProxy.start(server);
  return { redis: { server, settings: { url: proxy.url, password: PASSWORD } } };
});

interface RedisFault {
  readonly inject: (redis: RedisServer) => unknown;
  /** The reason that /health reports. */
  readonly reason: RegExp;
  /** Ends the fault, unless it clears automatically. */
  readonly repair?: (redis: RedisServer) => unknown;
}

/** Injects the fault, with load running from before it starts until the mesh has recovered. */
async function expectRecoveryFrom(
  mesh: TestMesh,
  { inject, reason, repair }: RedisFault,
): Promise<void> {
  const firstSubmission = mesh.history.submissions.length;
  const load = mesh.load();
  await mesh.waitForAcknowledgements(TASKS_PER_PHASE);

  const injected = inject(mesh.redis);
  await mesh.waitUntilDegraded(reason);
  await mesh.waitForAcknowledgements(TASKS_PER_PHASE);
  await injected;
  await repair?.(mesh.redis);
  await mesh.waitUntilHealthy();

  await mesh.waitForAcknowledgements(TASKS_PER_PHASE);
  await load.stop();
  const submissions = mesh.history.submissions.slice(firstSubmission);
  expect(submissions.filter(({ kind }) => kind !== "acknowledged")).toEqual([]);
}

meshTest("the Redis password is changed, and its clients are disconnected", (mesh) =>
  expectRecoveryFrom(mesh, {
    inject: (redis) => redis.changePassword("second"),
    reason: /cannot reach Redis: WRONGPASS/,
    repair: (redis) => redis.changePassword(PASSWORD),
  }),
);

meshTest("Redis becomes a read-only replica", (mesh) =>
  expectRecoveryFrom(mesh, {
    inject: (redis) => redis.withClient((client) => client.replicaof("127.0.0.1", 1)),
    reason: /READONLY/,
    repair: (redis) => redis.withClient((client) => client.replicaof("NO", "ONE")),
  }),
);

meshTest("Redis rejects writes because it has too few replicas", (mesh) =>
  expectRecoveryFrom(mesh, {
    inject: (redis) => redis.set("min-replicas-to-write", 1),
    reason: /behind the log: .*NOREPLICAS/,
    repair: (redis) => redis.set("min-replicas-to-write", 0),
  }),
);

meshTest("Redis is blocked for 3 seconds", (mesh) =>
  expectRecoveryFrom(mesh, {
    inject: (redis) => redis.withClient((client) => client.call("DEBUG", "SLEEP", "3")),
    reason: /Redis/,
  }),
);

meshTest("Redis is frozen", (mesh) =>
  expectRecoveryFrom(mesh, {
    inject: (redis) => redis.freeze(),
    reason: /cannot reach Redis/,
    repair: (redis) => redis.thaw(),
  }),
);

meshTest("Redis is killed, restarts and takes time to load its data", async (mesh) => {
  await mesh.redis.withClient((client) => client.call("DEBUG", "POPULATE", 2_000, "ballast"));
  await mesh.redis.compact();
  await expectRecoveryFrom(mesh, {
    inject: (redis) => redis.restart(SLOW_LOADING),
    reason: /cannot reach Redis: LOADING/,
  });
});

meshTest("Redis is flushed repeatedly", async (mesh) => {
  const firstSubmission = mesh.history.submissions.length;
  const load = mesh.load();
  for (let round = 0; round < 3; round += 1) {
    await mesh.waitForAcknowledgements(TASKS_PER_PHASE);
    await mesh.wipeRedis();
  }
  await mesh.waitForAcknowledgements(TASKS_PER_PHASE);
  await mesh.waitUntilHealthy();
  await load.stop();
  const submissions = mesh.history.submissions.slice(firstSubmission);
  expect(submissions.filter(({ kind }) => kind !== "acknowledged")).toEqual([]);
});

meshTest(
  "connections break after a script has run and before its response arrives",
  async (mesh) => {
    const firstSubmission = mesh.history.submissions.length;
    const load = mesh.load();
    for (let round = 1; round <= 10; round += 1) {
      await mesh.waitForAcknowledgements(5);
      proxy.loseResponses(2);
      await waitFor("the proxy has dropped the responses", () => proxy.lostResponses >= 2 * round);
    }
    await mesh.waitUntilHealthy();
    await load.stop();
    const submissions = mesh.history.submissions.slice(firstSubmission);
    expect(submissions.filter(({ kind }) => kind !== "acknowledged")).toEqual([]);
  },
);
