// An older node waits for an abandoned dump to expire, so dumps have a TTL while such a node can be a member.
import type { Redis } from "ioredis";
import { expect, test } from "vitest";
import { QueueSnapshots } from "../../src/node/snapshots/queue-snapshots.js";
import type { QueueMachine } from "../../src/queue/state/queue-machine.js";
import { term } from "../../src/raft/index.js";
import { type AppliedLog, submit } from "../queue/redis/applied-log.js";
import { withFreshRedis } from "../queue/redis/fresh-redis.js";

let redis: Redis;
let log: AppliedLog;
withFreshRedis((freshRedis, freshLog) => {
  redis = freshRedis;
  log = freshLog;
});

test.each([
  [3, true],
  [4, false],
])("at mesh version %d, a dump has a TTL: %s", async (active, hasTtl) => {
  await log.append(submit("a"));
  const snapshots = new QueueSnapshots({
    dump: { redis, keys: log.keys },
    storage: { snapshot: () => undefined, term: () => term(1) },
    appliedWatch: { appliedIndex: 1 },
  });
  const machine = { version: { active }, appliedIndex: 1, tableImage: () => ({}) };

  const snapshot = await snapshots.take(machine as QueueMachine, new AbortController().signal);

  expect(snapshot?.index).toBe(1);
  expect((await redis.pttl(log.keys.dump)) > 0).toBe(hasTtl);
});
