import { Cluster, Redis } from "ioredis";
import { expect, test } from "vitest";
import { redisOf } from "../../../../src/sdk/bullmq/owner.js";

const lazy = { lazyConnect: true };
const sentinels = [
  { host: "b", port: 1 },
  { host: "a", port: 1 },
];

test.for<[string, unknown, string]>([
  ["no option", undefined, "localhost:6379/0"],
  ["an option that names no Redis", { maxRetriesPerRequest: null }, "localhost:6379/0"],
  ["the loopback address", { host: "127.0.0.1", port: "6379" }, "localhost:6379/0"],
  ["db from the environment", { host: "Cache", db: "2" }, "cache:6379/2"],
  ["a client", new Redis(lazy), "localhost:6379/0"],
  ["a client with a URL", new Redis("redis://a:1/2", lazy), "a:1/2"],
  ["a cluster", new Cluster([2, "redis://a:1", { host: "b" }], lazy), "a:1,b:6379,localhost:2/0"],
  ["sentinels", { sentinels, name: "main", db: 1 }, "main@a:1,main@b:1/1"],
  ["a client of node-redis", { options: { socket: { host: "a" }, database: 2 } }, "a:6379/2"],
])("the Redis of %s", ([, connection, redis]) => {
  expect(redisOf(connection)).toBe(redis);
});

test.for([
  "redis://localhost:6379",
  "redis://[::1]:6379/",
  "rediss://user:p%2F3@cache:6380/12?family=6",
  "redis://localhost?db=2",
  "cache:6380",
  "/tmp/2.sock?db=4",
])("%s selects the same Redis as in ioredis", (url) => {
  for (const rest of [{}, { db: 7, port: 1 }])
    expect(redisOf({ url, ...rest })).toBe(redisOf(new Redis(url, { ...lazy, ...rest })));
});
