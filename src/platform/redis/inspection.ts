// Preflight check of a Redis server: whether it is reachable and usable, and whether it could evict data.
import type { Redis } from "ioredis";
import { joinHostPort } from "../../contract/input/host-port.js";
import { ACCESS_REMEDY, checkCommandAccess, checkChannelAccess } from "./access.js";
import { createClient } from "./client.js";
import { connectToShard, isCluster } from "./cluster.js";
import type { RedisEndpoint } from "./endpoint.js";
import { errorCode, isErrorReply, selectFailureOf } from "./error-reply.js";
import { evictionWarning } from "./eviction.js";

export type RedisFinding =
  | { readonly kind: "usable"; readonly warning: string | undefined }
  /** The server is unavailable, possibly only temporarily. */
  | { readonly kind: "away"; readonly reason: string }
  /** Requires a fix in Redis or in the configuration. */
  | { readonly kind: "unusable"; readonly reason: string; readonly remedy: string };

const PASSWORD_REMEDY =
  "set the user and password in REDIS_URL or redis.url, or use redis.password";
const REPLICA_REMEDY = "connect to its primary, or set redis.sentinels";
const DATABASE_REMEDY =
  "specify an existing database that the user may SELECT, at the end of redis.url or " +
  "as redis.database (see `databases` in redis.conf; Redis Cluster has only database " +
  "0)";

/** The oldest version with every command that the scripts use. It added XTRIM MINID, which task logs need. */
const OLDEST_VERSION = { major: 6, minor: 2 } as const;
const VERSION_REMEDY = `taskmesh needs Redis ${OLDEST_VERSION.major}.${OLDEST_VERSION.minor} or newer, or Valkey`;

/** Error codes that retrying cannot fix. */
const PERMANENT_ERROR_REMEDIES: ReadonlyMap<string, string> = new Map([
  ["WRONGPASS", PASSWORD_REMEDY],
  ["NOAUTH", PASSWORD_REMEDY],
  ["NOPERM", ACCESS_REMEDY],
]);

/**
 * Never rejects. Each step takes at most `timeoutMs`.
 *
 * @param prefix the mesh's key prefix, used to check the user's permissions, or undefined if nothing will be
 *   written
 */
export async function inspectRedis(
  endpoint: RedisEndpoint,
  timeoutMs: number,
  prefix: string | undefined,
): Promise<RedisFinding> {
  const redis = createClient(endpoint, timeoutMs, {
    lazyConnect: true,
    maxRetriesPerRequest: 0,
    retryStrategy: () => null,
    sentinelRetryStrategy: () => null,
    enableReadyCheck: false,
  });
  // ioredis reports connection failures in more detail through events than through the thrown error.
  let emittedError: Error | undefined;
  redis.on("sentinelError", (error: Error) => (emittedError = error));
  redis.on("error", (error: Error) => (emittedError ??= error));
  try {
    await redis.connect();
    if (prefix !== undefined) await connectToShard(redis, prefix);
    const finding = findingOf(await redis.info(), "sentinels" in endpoint);
    if (finding.kind !== "usable" || prefix === undefined) return finding;
    const channel = `${prefix}access:channel`;
    const denial =
      (await checkCommandAccess(redis, prefix)) ?? (await checkChannelAccess(redis, channel));
    return denial === undefined ? finding : { kind: "unusable", ...denial };
  } catch (error) {
    return failureOf(isErrorReply(error) ? error : (emittedError ?? error));
  } finally {
    redis.disconnect();
  }
}

/**
 * Returns a warning about the server behind an open connection, which may differ from the one inspected at
 * startup. Undefined if INFO is not allowed.
 */
export async function serverWarningOf(redis: Redis): Promise<string | undefined> {
  try {
    const info = await redis.info();
    const outdatedVersion = unsupportedVersionOf(info);
    return outdatedVersion === undefined
      ? evictionWarning(info)
      : `this is ${outdatedVersion}: ${VERSION_REMEDY}`;
  } catch {
    return undefined;
  }
}

function findingOf(info: string, isGroup: boolean): RedisFinding {
  if (/^loading:1/m.test(info)) return { kind: "away", reason: "it is loading its data" };
  const outdatedVersion = unsupportedVersionOf(info);
  if (outdatedVersion !== undefined) {
    return { kind: "unusable", reason: `it is ${outdatedVersion}`, remedy: VERSION_REMEDY };
  }
  if (!isCluster(info) && /^role:slave/m.test(info) && !/^slave_read_only:0/m.test(info)) {
    const host = /^master_host:(\S+)/m.exec(info)?.[1] ?? "?";
    const port = /^master_port:(\d+)/m.exec(info)?.[1] ?? "0";
    const reason = `it is a read-only replica of ${joinHostPort(host, Number(port))}`;
    // A Sentinel names the former primary until it learns of a failover.
    return isGroup
      ? { kind: "away", reason }
      : { kind: "unusable", reason, remedy: REPLICA_REMEDY };
  }
  return { kind: "usable", warning: evictionWarning(info) };
}

/** Returns the version name if it is too old. Valkey reports the Redis version that it is compatible with. */
function unsupportedVersionOf(info: string): string | undefined {
  const [, version = "", major, minor] = /^redis_version:((\d+)\.(\d+)\S*)/m.exec(info) ?? [];
  if (version === "") return undefined;
  const isOld =
    Number(major) < OLDEST_VERSION.major ||
    (Number(major) === OLDEST_VERSION.major && Number(minor) < OLDEST_VERSION.minor);
  return isOld ? `Redis ${version}` : undefined;
}

function failureOf(error: unknown): RedisFinding {
  if (!(error instanceof Error)) return { kind: "away", reason: String(error) };
  const selectFailure = selectFailureOf(error);
  if (selectFailure !== undefined) {
    return { kind: "unusable", reason: selectFailure, remedy: DATABASE_REMEDY };
  }
  if (isErrorReply(error)) {
    const remedy = PERMANENT_ERROR_REMEDIES.get(errorCode(error));
    if (remedy !== undefined) return { kind: "unusable", reason: error.message, remedy };
  }
  if ("code" in error && typeof error.code === "string") {
    return { kind: "away", reason: error.code };
  }
  return { kind: "away", reason: error.message.split("\n")[0] ?? error.message };
}
