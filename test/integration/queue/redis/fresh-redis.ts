// Provides a test file with its own Redis, flushed before each test, and a log that is applied to it.
import { Redis } from "ioredis";
import { afterAll, beforeAll, beforeEach } from "vitest";
import type { Task } from "../../../../src/gen/mesh/v1/task.js";
import { RedisServer } from "../../../support/redis-server.js";
import { AppliedLog } from "../../../support/queue/redis/applied-log.js";

/** Call at the top of a test file. `onEachTest` receives the client and a new log before every test. */
export function withFreshRedis(onEachTest: (redis: Redis, log: AppliedLog) => void): void {
  let server: RedisServer;
  let redis: Redis;
  beforeAll(async () => {
    server = await RedisServer.start();
    redis = new Redis(server.url);
  });
  afterAll(async () => {
    redis.disconnect();
    await server.stop();
  });
  beforeEach(async () => {
    await redis.flushall();
    onEachTest(redis, new AppliedLog(redis, "test"));
  });
}

/** Returns a task, or throws if it does not exist. */
export async function taskOf(log: AppliedLog, id: string): Promise<Task> {
  const found = await log.reader.getTask(id);
  if (found === undefined) throw new Error(`no task ${id}`);
  return found;
}
