// Checks that a copy shares nothing with the mesh that the backup is from. That mesh may be running, so none of its
// members is contacted.
import path from "node:path";
import type { Config } from "../../platform/config/schema.js";
import { peekIdentity } from "../../raft/index.js";
import { lineageOf, listDisks } from "./disks.js";
import { RecoveryRefused } from "./errors.js";
import { lineageIn, readRedisEvidence, type RedisTarget } from "./redis-evidence.js";
import type { RestorePlan } from "./restore.js";

/** Only reads, and takes no lock. @throws RecoveryRefused if a directory belongs to the original */
export async function requireOwnDisks(nodesDir: string, originalId: string): Promise<void> {
  const disks = await listDisks(nodesDir);
  const shared = disks.find(({ identity }) => lineageOf(identity).includes(originalId));
  if (shared === undefined) return;
  throw new RecoveryRefused(`nothing was changed: ${sharedDisk(path.join(nodesDir, shared.id))}`);
}

export interface CopyTarget {
  readonly config: Config;
  /** Undefined if no Redis is available. */
  readonly redis: RedisTarget | undefined;
  /** Whether Redis keeps its files in this data directory. */
  readonly ownsRedis: boolean;
  /** The nodes of the mesh that the config describes. */
  readonly addresses: readonly string[];
}

/**
 * Why the copy could harm the original, if it could. Only reads.
 * @param originalName the name of the backup's mesh
 */
export async function sharingWithOriginal(
  { backup, disks }: RestorePlan,
  originalName: string,
  { config, redis, ownsRedis, addresses }: CopyTarget,
): Promise<string | undefined> {
  const original = lineageOf(await peekIdentity(backup.folder));
  const isOriginal = (lineage: readonly string[]): boolean =>
    lineage.some((id) => original.includes(id));
  const disk = disks.find(({ identity }) => isOriginal(lineageOf(identity)));
  if (disk !== undefined) return sharedDisk(disk.folder);
  if (backup.redis === undefined && !ownsRedis)
    return `Redis cannot be checked for the backup's mesh: ${backup.redisError ?? ""}`;
  // Even under another name, a copy would take the original's memory. An ACL may hide that name's keys.
  const underOriginalName =
    redis && (await readRedisEvidence({ ...redis, mesh: originalName }, 0).catch(() => undefined));
  if (isOriginal([...lineageIn(backup.redis), ...lineageIn(underOriginalName)]))
    return "Redis holds the backup's mesh: a copy needs its own Redis";
  // The copy's Redis would claim to be the primary of the original's Sentinels. A pod's name proves nothing, because
  // each Kubernetes cluster has its own pod of that name.
  const member = backup.remains.membership.voters.find(
    ({ address }) => addresses.includes(address) && !/\.svc:\d+$/.test(address),
  );
  if (member !== undefined && config.redis.supervised && config.mesh === originalName)
    return `this config names ${member.address}, a machine of the backup's mesh: create another with taskmesh init`;
  return undefined;
}

function sharedDisk(folder: string): string {
  return `${folder} belongs to the backup's mesh: a copy needs its own data directory`;
}
