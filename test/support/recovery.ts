// Recovers a test mesh whose nodes were killed, as `taskmesh recover` does.
import path from "node:path";
import { readManifest, unpackBackup } from "../../src/node/recovery/backup-file.js";
import { StagedFolder } from "../../src/node/recovery/disks.js";
import { planRestore, restoreBackup } from "../../src/node/recovery/restore.js";
import {
  obstacleOf,
  planFromSurvivor,
  type RecoveryResult,
  recoverFromSurvivor,
} from "../../src/node/recovery/recovery.js";
import type { RedisTarget } from "../../src/node/recovery/redis-evidence.js";
import { RegistryKeys } from "../../src/platform/discovery/keys.js";
import { createLogger } from "../../src/platform/telemetry/logger.js";
import type { TestMesh } from "./start-mesh.js";

export function redisTargetOf({ redis, config }: TestMesh): RedisTarget {
  const logger = createLogger({ log: { level: "silent", format: "json" } });
  return { endpoint: { url: redis.url }, mesh: config.mesh, timeoutMs: 10_000, logger };
}

/** Kills every node, and deletes the registrations, which would take 10 s to expire. */
export async function killAllNodes(mesh: TestMesh, ids: readonly string[]): Promise<void> {
  for (const id of ids) if (mesh.nodes.has(id)) mesh.kill(id);
  await mesh.waitForKilledNodes();
  const keys = new RegistryKeys(mesh.config.mesh);
  const records = ids.flatMap((id) => [keys.node(id), `${keys.prefix}copy:node:${id}`]);
  await mesh.redis.withClient((redis) => redis.del(records));
}

/** Restores a backup into its node's empty directory, and returns the node's ID. */
export async function restoreFile(mesh: TestMesh, file: string): Promise<string> {
  const { nodeId: id } = await readManifest(file);
  const { dataDir } = mesh.config.nodes;
  const folder = path.join(dataDir, "nodes", id);
  const { stagingDir } = await StagedFolder.begin(folder);
  await unpackBackup(file, stagingDir);
  const backup = await planFromSurvivor(stagingDir, redisTargetOf(mesh));
  const blocker = obstacleOf(backup);
  if (blocker !== undefined) throw new Error(blocker);
  await restoreBackup(await planRestore(backup, [], false, undefined), {
    ...{ self: { id, address: mesh.addressOf(id) }, folder, meshName: mesh.config.mesh },
    ...{ dataDir, asideDir: path.join(dataDir, "replaced"), nowMs: Date.now() },
  });
  return id;
}

export async function recoverFolder(mesh: TestMesh, folder: string): Promise<RecoveryResult> {
  const plan = await planFromSurvivor(folder, redisTargetOf(mesh));
  const blocker = obstacleOf(plan);
  if (blocker !== undefined) throw new Error(blocker);
  return recoverFromSurvivor(plan, mesh.config.mesh, { nowMs: Date.now() });
}
