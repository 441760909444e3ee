// Reads what Redis knows about a mesh whose disks are lost: a lower bound on the log's length, and the tasks
// submitted by entries that a survivor lacks.
import type { Redis } from "ioredis";
import { Registry } from "../../platform/discovery/registry.js";
import { readAppliedEntry } from "../../queue/redis/apply/applier.js";
import { callRedis } from "../../queue/redis/errors.js";
import { RedisKeys } from "../../queue/redis/keys.js";
import { taskSequence } from "../../queue/state/committed-entry.js";
import { createClient } from "../../platform/redis/client.js";
import { connectToShard } from "../../platform/redis/cluster.js";
import type { RedisEndpoint } from "../../platform/redis/endpoint.js";
import type { Config } from "../../platform/config/schema.js";
import { createLogger, type Logger } from "../../platform/telemetry/logger.js";

/** Tasks beyond this limit are only counted. */
const MAX_LISTED_TASKS = 20;

export interface RedisEvidence {
  /** The last entry that Redis reflects: 0 for none, or negative after an incomplete restore. */
  readonly index: number;
  readonly term: number;
  /** The tasks submitted by entries after the survivor's last one. */
  readonly tasksPast: { readonly count: number; readonly ids: readonly string[] };
  /** The mesh in the registry, if any. */
  readonly meshId: string | undefined;
  /** The meshes that it replaced in earlier recoveries. */
  readonly supersedes: readonly string[];
  /** Its initial members, with their original addresses. */
  readonly members: readonly { readonly id: string; readonly address: string }[];
  /** The mesh whose log Redis reflects, if that is recorded. */
  readonly queueMeshId: string | undefined;
  /** Nodes that registered within the last few seconds. */
  readonly registered: readonly {
    readonly id: string;
    readonly address: string;
    readonly meshId: string | undefined;
  }[];
}

/** The IDs of the mesh in Redis, and of those that it has replaced. */
export function lineageIn(redis: RedisEvidence | undefined): string[] {
  const { supersedes = [], queueMeshId, meshId } = redis ?? {};
  return [...supersedes, queueMeshId, meshId].filter((id) => id !== undefined);
}

export interface RedisTarget {
  readonly endpoint: RedisEndpoint;
  readonly mesh: string;
  readonly timeoutMs: number;
  readonly logger: Logger;
}

export function redisTargetOf({ mesh, redis }: Config, endpoint: RedisEndpoint): RedisTarget {
  const logger = createLogger({ log: { level: "silent", format: "json" } });
  return { endpoint, mesh, timeoutMs: redis.commandTimeoutMs, logger };
}

/**
 * A connection for one CLI command. It fails immediately if Redis is unavailable, and the caller must close it.
 */
export async function connectRedis({ endpoint, mesh, timeoutMs }: RedisTarget): Promise<Redis> {
  const redis = createClient(endpoint, timeoutMs, {
    lazyConnect: true,
    maxRetriesPerRequest: 0,
    retryStrategy: () => null,
    sentinelRetryStrategy: () => null,
  });
  redis.on("error", () => undefined);
  try {
    await callRedis(() => redis.connect());
    await callRedis(() => connectToShard(redis, new RedisKeys(mesh).prefix));
  } catch (error) {
    redis.disconnect();
    throw error;
  }
  return redis;
}

/** @throws RedisUnavailable */
export async function readRedisEvidence(
  target: RedisTarget,
  lastIndex: number,
): Promise<RedisEvidence> {
  const redis = await connectRedis(target);
  try {
    const keys = new RedisKeys(target.mesh);
    const { index, term, meshId } = await callRedis(() => readAppliedEntry(redis, keys));
    const firstLostSequence = taskSequence(lastIndex + 1, 0);
    const [count, ids] = await callRedis(() =>
      Promise.all([
        redis.zcount(keys.all, firstLostSequence, "+inf"),
        redis.zrangebyscore(keys.all, firstLostSequence, "+inf", "LIMIT", 0, MAX_LISTED_TASKS),
      ]),
    );
    const tasksPast = { count, ids };
    return { index, term, tasksPast, queueMeshId: meshId, ...(await readRegistry(target)) };
  } finally {
    redis.disconnect();
  }
}

async function readRegistry({ endpoint, mesh, timeoutMs, logger }: RedisTarget) {
  const registry = new Registry({
    mesh,
    redis: { endpoint, commandTimeoutMs: timeoutMs },
    logger,
  });
  try {
    await registry.start();
    const nodes = registry.watch
      .records()
      .map(({ id, address, meshId }) => ({ id, address, meshId }));
    const { formation } = registry.watch;
    const { meshId, members = [], supersedes = [] } = formation ?? {};
    return { meshId, members, supersedes, registered: nodes };
  } finally {
    registry.close();
  }
}
