// Keeps `up` out of a Redis that belongs to another mesh. A node with an empty directory joins whichever mesh it
// finds, which is how a mesh grows. `up` runs a whole mesh, so one of its directories must belong to that mesh.
import path from "node:path";
import { listDisks } from "../../node/recovery/disks.js";
import { endpointOf, describeEndpoint, keyPrefix } from "../../platform/redis/endpoint.js";
import type { Config } from "../../platform/config/schema.js";
import { RedisUnavailable } from "../../queue/redis/errors.js";
import { channelOf } from "../../tooling/credentials.js";
import { ExitError } from "../../tooling/exit.js";
import { requireRedis } from "../redis/redis-ping.js";

/** Only reads. @throws ExitError if the configured Redis holds another mesh of this name */
export async function rejectForeignMesh(config: Config): Promise<void> {
  const endpoint = endpointOf(config);
  if (endpoint === undefined) return;
  const { readRedisEvidence, redisTargetOf } =
    await import("../../node/recovery/redis-evidence.js");
  const target = redisTargetOf(config, endpoint);
  // The launcher reports the warnings.
  await requireRedis(endpoint, target.timeoutMs, keyPrefix(config.mesh), () => undefined);
  const redis = await readRedisEvidence(target, 0).catch((error: unknown) => {
    // Unreadable data must not prevent a start, because the nodes rebuild it.
    if (!(error instanceof RedisUnavailable)) return undefined;
    throw new ExitError(`${describeEndpoint(endpoint)} cannot be read: ${error.message}`);
  });
  const meshId = redis?.meshId ?? redis?.queueMeshId;
  if (redis === undefined || meshId === undefined) return;
  const registered = redis.registered.filter((node) => node.meshId === meshId);
  // A first start may have been interrupted before any node wrote to its disk.
  if (redis.index === 0 && registered.length === 0) return;
  const { dataDir } = config.nodes;
  const disks = await listDisks(path.join(dataDir, "nodes"));
  if (disks.some(({ identity }) => identity?.meshId === meshId)) return;
  const conflict =
    `${describeEndpoint(endpoint)} holds another mesh named ${config.mesh} (${meshId}), not the ` +
    `one in ${dataDir}: use a different mesh name or Redis`;
  if (!disks.some(({ identity }) => identity?.supersedes.includes(meshId) === true)) {
    throw new ExitError(
      `${conflict}. To add a node to that mesh, run "taskmesh node"; if all of its disks are ` +
        'lost, run "taskmesh recover --from-redis"',
    );
  }
  // A restored copy of a running mesh, as in a rehearsal, would shut the original down.
  const { probeMembers } = await import("../../node/recovery/recovery.js");
  const probed = await probeMembers(registered, meshId, await channelOf(config));
  const alive = probed.find(({ isAlive }) => isAlive);
  if (alive === undefined) return;
  throw new ExitError(`${conflict}. To replace that mesh, stop ${alive.id} at ${alive.address}`);
}
