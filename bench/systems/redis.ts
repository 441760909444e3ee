// The Redis of a measured system: one of its own, with the same settings for all.
import { RedisServer } from "../../test/support/redis-server.js";
import type { Setting } from "./queue-system.js";

/** With an append-only file, as a queue that is to survive needs it. */
export function startRedis({
  redisSync,
  env = {},
}: Pick<Setting, "redisSync" | "env">): Promise<RedisServer> {
  return RedisServer.start({ args: ["--appendonly", "yes", "--appendfsync", redisSync], env });
}
