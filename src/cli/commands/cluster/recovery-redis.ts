// Provides the Redis of a mesh that may be stopped: the running one, or a temporary server on a copy of the files
// that `up` or `server` keeps in the data directory. It also tells `server` which Redis the new mesh uses.
import path from "node:path";
import { existsSync } from "node:fs";
import { cp, mkdtemp, rm } from "node:fs/promises";
import { isAlive } from "../../../lock/holder.mjs";
import { redis as redisSchema } from "../../../platform/config/redis-schema.js";
import type { Config } from "../../../platform/config/schema.js";
import {
  connectRedis,
  type RedisTarget,
  redisTargetOf,
} from "../../../node/recovery/redis-evidence.js";
import { endpointOf } from "../../../platform/redis/endpoint.js";
import { createLogger } from "../../../platform/telemetry/logger.js";
import { reasonLineOf } from "../../../tooling/exit.js";
import { MeshLauncher } from "../../../launcher/mesh/mesh-launcher.js";
import {
  AOF_FILE,
  AOF_FOLDER,
  DUMP_FILE,
  hasCurrentDump,
} from "../../../launcher/redis/data-files.js";
import { claimPrimary, dropClaim } from "../../../launcher/redis/recovery-claim.js";
import { readRedisInfo } from "../../../launcher/redis/redis-info.js";
import { printError } from "../../terminal/output.js";

const redisDirOf = ({ nodes }: Config): string => path.join(nodes.dataDir, "redis");
const report = (line: string): void => printError(`taskmesh: ${line}`);

/** Whether `up` or `server` runs the mesh's Redis. */
export function ownsRedis(config: Config): boolean {
  return endpointOf(config) === undefined || config.redis.supervised;
}

/** Under `server`, the recovered machine's Redis becomes the primary, and the other machines follow it. */
export async function setRedisRole(
  { redis, nodes }: Config,
  role: "primary" | "replica",
): Promise<void> {
  if (!redis.supervised) return;
  await (role === "primary" ? claimPrimary(nodes.dataDir, Date.now()) : dropClaim(nodes.dataDir));
}

/** The configured Redis, or the one that `up` is running. */
export function runningRedis(config: Config): RedisTarget | undefined {
  const info = readRedisInfo(redisDirOf(config));
  const endpoint = endpointOf(config) ?? (info && isAlive(info) ? { url: info.url } : undefined);
  return endpoint && redisTargetOf(config, endpoint);
}

/** @param work receives undefined if no Redis is available */
export async function withRedis<T>(
  config: Config,
  work: (target: RedisTarget | undefined) => Promise<T>,
): Promise<T> {
  const running = runningRedis(config);
  const source = redisDirOf(config);
  if (!ownsRedis(config) || !existsSync(source) || (await responds(running))) return work(running);
  const dataDir = await mkdtemp(path.join(config.nodes.dataDir, ".redis-copy-"));
  const copy = { ...config, redis: redisSchema.parse({}), nodes: { ...config.nodes, dataDir } };
  const logger = createLogger({ log: { level: "silent", format: "json" } });
  const launcher = new MeshLauncher({
    config: copy,
    file: undefined,
    restart: false,
    logger,
    report,
  });
  let target = running;
  try {
    await copyData(source, redisDirOf(copy));
    const endpoint = await launcher.startRedis();
    const database = config.redis.supervised ? config.redis.database : 0;
    if ("url" in endpoint) target = redisTargetOf(config, { url: `${endpoint.url}/${database}` });
  } catch (error) {
    // A disk or a backup can be recovered without Redis.
    report(`${source} cannot be read: ${reasonLineOf(error)}`);
  }
  try {
    return await work(target);
  } finally {
    await launcher.stop();
    await rm(dataDir, { recursive: true, force: true });
  }
}

async function copyData(source: string, target: string): Promise<void> {
  const copy = (from: string, to: string): Promise<void> =>
    cp(path.join(source, from), path.join(target, to), { recursive: true, dereference: true });
  // An append-only file may consist of a dump, and the temporary server loads nothing else.
  if (await hasCurrentDump(source)) return copy(DUMP_FILE, AOF_FILE);
  for (const name of [AOF_FOLDER, AOF_FILE]) {
    if (existsSync(path.join(source, name))) await copy(name, name);
  }
}

async function responds(target: RedisTarget | undefined): Promise<boolean> {
  const client = target && (await connectRedis(target).catch(() => undefined));
  client?.disconnect();
  return client !== undefined;
}
