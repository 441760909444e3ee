// Provides the Redis of a stopped mesh: either the configured one, or a temporary server started from the data
// folder.
import path from "node:path";
import { existsSync } from "node:fs";
import type { Config } from "../../../platform/config/schema.js";
import type { RedisTarget } from "../../../node/recovery/redis-evidence.js";
import { endpointOf } from "../../../platform/redis/endpoint.js";
import { createLogger } from "../../../platform/telemetry/logger.js";
import { MeshLauncher } from "../../launcher/mesh-launcher.js";
import { printError } from "../../terminal/output.js";

/** @param work receives undefined if no Redis is available */
export async function withRedis<T>(
  config: Config,
  work: (target: RedisTarget | undefined) => Promise<T>,
): Promise<T> {
  const logger = createLogger({ log: { level: "silent", format: "json" } });
  const { mesh, redis } = config;
  const targetAt = (endpoint: RedisTarget["endpoint"]): RedisTarget => ({
    endpoint,
    mesh,
    timeoutMs: redis.commandTimeoutMs,
    logger,
  });
  const configured = endpointOf(config);
  if (configured !== undefined) return work(targetAt(configured));
  if (!existsSync(path.join(config.nodes.dataDir, "redis"))) return work(undefined);
  const report = (line: string): void => printError(`taskmesh: ${line}`);
  const launcher = new MeshLauncher({ config, file: undefined, restart: false, logger, report });
  try {
    return await work(targetAt(await launcher.startRedis()));
  } finally {
    await launcher.stop();
  }
}
