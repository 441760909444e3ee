// Starts a dedicated Redis for a measured system, with the same settings for every system.
import { RedisServer } from "../../test/support/redis-server.js";
import type { Settings } from "./queue-system.js";

/** Enables the append-only file, which a durable queue needs. */
export function startRedis({
  redisSync,
  env = {},
}: Pick<Settings, "redisSync" | "env">): Promise<RedisServer> {
  return RedisServer.start({ args: ["--appendonly", "yes", "--appendfsync", redisSync], env });
}
