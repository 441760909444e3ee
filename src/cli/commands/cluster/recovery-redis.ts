// Provides the Redis of a stopped mesh: either the configured one, or a temporary server started from the data
// folder.
import path from "node:path";
import { existsSync } from "node:fs";
import type { Config } from "../../../platform/config/schema.js";
import type { RedisPlace } from "../../../node/recovery/redis-evidence.js";
import { endpointOf } from "../../../platform/redis/endpoint.js";
import { createLogger } from "../../../platform/telemetry/logger.js";
import { MeshLauncher } from "../../launcher/mesh-launcher.js";
import { printError } from "../../terminal/output.js";

/** @param work receives undefined if no Redis is available */
export async function withRedis<T>(
  config: Config,
  work: (place: RedisPlace | undefined) => Promise<T>,
): Promise<T> {
  const logger = createLogger({ log: { level: "silent", format: "json" } });
  const { mesh, redis } = config;
  const placeAt = (endpoint: RedisPlace["endpoint"]): RedisPlace => ({
    endpoint,
    mesh,
    timeoutMs: redis.commandTimeoutMs,
    logger,
  });
  const named = endpointOf(config);
  if (named !== undefined) return work(placeAt(named));
  if (!existsSync(path.join(config.nodes.dataDir, "redis"))) return work(undefined);
  const say = (line: string): void => printError(`taskmesh: ${line}`);
  const launcher = new MeshLauncher({ config, file: undefined, restart: false, logger, say });
  try {
    return await work(placeAt(await launcher.startRedis()));
  } finally {
    await launcher.stop();
  }
}
