// Finds and connects to Redis for the read-only inspection commands.
import path from "node:path";
import type { Redis } from "ioredis";
import type { Config } from "../../../platform/config/schema.js";
import { unusableReason } from "../../../queue/redis/apply/applier.js";
import { RedisKeys } from "../../../queue/redis/keys.js";
import { createClient } from "../../../platform/redis/client.js";
import { connectToShard } from "../../../platform/redis/cluster.js";
import {
  endpointOf,
  formatEndpoint,
  type RedisEndpoint,
} from "../../../platform/redis/endpoint.js";
import { type CommonOptions, configOf } from "../../context.js";
import { ExitError, usageError } from "../../../tooling/exit.js";
import { printError } from "../../terminal/output.js";
import { isAlive } from "../../../lock/holder.mjs";
import { readRedisInfo } from "../../../launcher/redis/redis-info.js";
import { requireRedis } from "../../../launcher/redis/redis-ping.js";
import { withProgress } from "../../terminal/progress.js";

const TIMEOUT_MS = 3_000;

export interface RedisOptions extends CommonOptions {
  readonly redis?: string;
  readonly json?: boolean;
}

/** An open connection for inspection. */
export interface RedisSession {
  readonly redis: Redis;
  readonly mesh: string;
  /** The address, without the password. */
  readonly address: string;
}

/**
 * Returns the Redis named by `--redis` or the configuration, or the one that `up` started in the data folder.
 * Undefined if there is none.
 */
function findRedis(options: RedisOptions, config: Config): RedisEndpoint | undefined {
  if (options.redis !== undefined) {
    if (!URL.canParse(options.redis) || !/^rediss?:/.test(options.redis)) {
      throw usageError(`--redis ${options.redis}: expected redis://host:port`);
    }
    return { url: options.redis };
  }
  return endpointOf(config) ?? redisStartedByUp(config.nodes.dataDir);
}

/**
 * Calls `inspect` with an open connection.
 * @throws ExitError if Redis is not configured or does not respond
 */
export async function withRedis(
  options: RedisOptions,
  inspect: (session: RedisSession) => Promise<void>,
): Promise<void> {
  const { config } = configOf(options);
  const endpoint = findRedis(options, config);
  if (endpoint === undefined) {
    throw usageError(
      'no Redis is configured or was started here by "taskmesh up": set --redis, ' +
        "REDIS_URL or redis.url",
    );
  }
  await withProgress(`waiting for ${formatEndpoint(endpoint)}`, () =>
    requireRedis(endpoint, TIMEOUT_MS, undefined, printError),
  );
  const redis = createClient(endpoint, TIMEOUT_MS, { retryStrategy: () => null });
  // The call in flight reports the error.
  redis.on("error", () => undefined);
  try {
    const keys = new RedisKeys(config.mesh);
    await connectToShard(redis, keys.prefix);
    const problem = await unusableReason(redis, keys, undefined);
    if (problem !== undefined) throw new ExitError(problem);
    await inspect({ redis, mesh: config.mesh, address: formatEndpoint(endpoint) });
  } finally {
    redis.disconnect();
  }
}

function redisStartedByUp(dataDir: string): RedisEndpoint | undefined {
  const info = readRedisInfo(path.join(dataDir, "redis"));
  return info !== undefined && isAlive(info) ? { url: info.url } : undefined;
}
