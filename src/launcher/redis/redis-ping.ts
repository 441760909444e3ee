// Checks, with a timeout, that a Redis is reachable and usable.
import { describeEndpoint, type RedisEndpoint } from "../../platform/redis/endpoint.js";
import { inspectRedis } from "../../platform/redis/inspection.js";
import { ExitError } from "../../tooling/exit.js";

/** Returns undefined if Redis responds, or else the reason why it does not. */
export async function pingRedis(
  url: string,
  timeoutMs: number,
  prefix: string,
): Promise<string | undefined> {
  const inspection = await inspectRedis({ url }, timeoutMs, prefix);
  return inspection.kind === "away" ? inspection.reason : undefined;
}

/**
 * Throws an ExitError if Redis is unreachable or unusable. The message omits the password.
 * @param prefix the mesh's key prefix; undefined for read-only inspection
 * @param report receives warnings about a usable Redis
 */
export async function requireRedis(
  endpoint: RedisEndpoint,
  timeoutMs: number,
  prefix: string | undefined,
  report: (line: string) => void,
): Promise<void> {
  const inspection = await inspectRedis(endpoint, timeoutMs, prefix);
  const description = describeEndpoint(endpoint);
  switch (inspection.kind) {
    case "usable":
      if (inspection.warning !== undefined) report(`WARNING: ${inspection.warning}`);
      return;
    case "away":
      throw new ExitError(
        `${description} is unreachable (${inspection.reason}); start it, correct REDIS_URL, ` +
          "redis.url or redis.sentinels, or unset them to start a local Redis",
      );
    case "unusable":
      throw new ExitError(
        `${description} cannot be used (${inspection.reason}); ${inspection.remedy}`,
      );
  }
}
