// Checks, with a timeout, that a Redis is reachable and usable.
import { describeEndpoint, type RedisEndpoint } from "../../../platform/redis/endpoint.js";
import { inspectRedis } from "../../../platform/redis/inspection.js";
import { ExitError } from "../../exit.js";

/** Returns undefined if Redis responds, or else the reason why it does not. */
export async function pingRedis(
  url: string,
  timeoutMs: number,
  prefix: string,
): Promise<string | undefined> {
  const finding = await inspectRedis({ url }, timeoutMs, prefix);
  return finding.kind === "away" ? finding.reason : undefined;
}

/**
 * Throws an ExitError if Redis is unreachable or unusable. The message omits the password.
 * @param prefix the mesh's key prefix; undefined for read-only inspection
 * @param say receives warnings about a usable Redis
 */
export async function requireRedis(
  endpoint: RedisEndpoint,
  timeoutMs: number,
  prefix: string | undefined,
  say: (line: string) => void,
): Promise<void> {
  const finding = await inspectRedis(endpoint, timeoutMs, prefix);
  const which = describeEndpoint(endpoint);
  switch (finding.kind) {
    case "usable":
      if (finding.warning !== undefined) say(`WARNING: ${finding.warning}`);
      return;
    case "away":
      throw new ExitError(
        `${which} is unreachable (${finding.reason}); start it, correct REDIS_URL, ` +
          "redis.url or redis.sentinels, or unset them to start a local Redis",
      );
    case "unusable":
      throw new ExitError(`${which} cannot be used (${finding.reason}); ${finding.remedy}`);
  }
}
