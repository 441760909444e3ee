// Restores a backup as any node, in place of the mesh that this machine belongs to. That mesh need not be the
// backup's: it may come from an earlier restore, or have bootstrapped on empty disks.
import { mkdir, rename } from "node:fs/promises";
import path from "node:path";
import type { ChannelCredentials } from "@grpc/grpc-js";
import { ulid } from "ulid";
import {
  bootstrapFromSnapshot,
  DataFolderLocked,
  nodeId,
  openRaftStorage,
  peekIdentity,
  type PersistedStateSummary,
} from "../../raft/index.js";
import type { MemberAddress } from "../membership/cluster-bootstrap.js";
import { queuesOf, turnIntoCopy } from "./copy-state.js";
import { type Disk, fsyncPath, lineageOf, listDisks, StagedFolder } from "./disks.js";
import { rejectionFrom } from "./errors.js";
import { recoveredState, survivingStateOf } from "./recovered-state.js";
import {
  probeMembers,
  readDataDir,
  type RecoveryOptions,
  type RecoveryResult,
  type SurvivorPlan,
} from "./recovery.js";
import { lineageIn } from "./redis-evidence.js";
import { keepCurrentTokens } from "./restored-tokens.js";

export interface ReplacedDisk extends Disk {
  readonly folder: string;
  /** Undefined if the log cannot be read. */
  readonly remains: PersistedStateSummary | undefined;
}

/**
 * The directories that a restore replaces: the node's own, and the others of its mesh.
 * @throws DataFolderLocked while a node runs on one
 */
export async function disksToReplace(
  nodesDir: string,
  mesh: string,
  ownId: string | undefined,
): Promise<ReplacedDisk[]> {
  const disks: ReplacedDisk[] = [];
  for (const disk of await listDisks(nodesDir)) {
    if (disk.id !== ownId && (disk.identity?.meshName ?? mesh) !== mesh) continue;
    const folder = path.join(nodesDir, disk.id);
    const state = await readDataDir(folder).catch((error: unknown) => {
      if (error instanceof DataFolderLocked) throw error;
      return undefined;
    });
    disks.push({ ...disk, folder, remains: state?.remains });
  }
  return disks;
}

/** Moves the directories to `target`, so that a mistaken restore destroys nothing. */
export async function setAside(disks: readonly ReplacedDisk[], target: string): Promise<void> {
  for (const { id, folder } of disks) {
    try {
      await mkdir(target, { recursive: true, mode: 0o700 });
      await rename(folder, path.join(target, id));
      await fsyncPath(path.dirname(folder));
    } catch (error) {
      throw rejectionFrom(error, `${folder} could not be moved`);
    }
  }
}

export interface RestorePlan {
  /** Describes the unpacked backup. */
  readonly backup: SurvivorPlan;
  readonly disks: readonly ReplacedDisk[];
  /** The meshes whose data in Redis the restored one may overwrite. */
  readonly supersedes: readonly string[];
  /** Whether the backup's mesh continues, and the restored one is separate from it. */
  readonly isCopy: boolean;
  /** Why the plan must not be carried out. */
  readonly obstacle: string | undefined;
}

/** @param ownsRedis whether Redis keeps its files in this data directory, so that it cannot be another mesh's */
export async function planRestore(
  backup: SurvivorPlan,
  disks: readonly ReplacedDisk[],
  ownsRedis: boolean,
  channel: ChannelCredentials | undefined,
  isCopy = false,
): Promise<RestorePlan> {
  const { redis } = backup;
  const sources = isCopy
    ? disks
    : [{ ...backup, identity: await peekIdentity(backup.folder) }, ...disks];
  const known = sources.flatMap(({ identity }) => lineageOf(identity));
  const inRedis = lineageIn(redis);
  const isRedisReplaced = ownsRedis || inRedis.some((id) => known.includes(id));
  const supersedes = [...new Set([...known, ...(isRedisReplaced ? inRedis : [])])];
  const probes = sources.map(({ identity, remains }) => {
    const { voters = [], outgoing = [] } = remains?.membership ?? {};
    return probeMembers([...voters, ...outgoing], identity?.meshId ?? "", channel);
  });
  const alive = (await Promise.all(probes)).flat().find(({ isAlive }) => isAlive);
  const registered = redis?.registered.find(({ meshId }) => meshId !== undefined);
  let obstacle: string | undefined;
  if (alive !== undefined) {
    obstacle = `${alive.id} at ${alive.address} ${alive.told}: stop every node first`;
  } else if (inRedis.length > 0 && !isRedisReplaced) {
    obstacle =
      `Redis holds mesh ${inRedis.at(-1)}, to which neither the backup nor this machine belongs: ` +
      "restore on a machine of that mesh to replace it, or use a different mesh name or Redis";
  } else if (registered !== undefined) {
    obstacle = `${registered.id} is registered in Redis: stop every node first`;
  }
  return { backup, disks, supersedes, isCopy, obstacle };
}

export interface RestoreOptions extends RecoveryOptions {
  readonly self: MemberAddress;
  /** The node's data directory. */
  readonly folder: string;
  /** The machine's `nodes.dataDir`. */
  readonly dataDir: string;
  readonly meshName: string;
  /** Receives the replaced directories. */
  readonly asideDir: string;
}

/**
 * Creates a single-node mesh from the backup. Nothing is moved until the new directory is complete.
 * @throws RecoveryRefused, StorageFailure, VersionTooNew
 */
export async function restoreBackup(
  { backup, disks, supersedes, isCopy }: RestorePlan,
  { self, folder, dataDir, meshName, asideDir, nowMs, aboveFence = 0 }: RestoreOptions,
): Promise<RecoveryResult> {
  const successors = disks.flatMap(({ identity }) =>
    identity?.supersedes.includes(backup.meshId) === true ? [identity.meshId] : [],
  );
  const continuations = [backup.meshId, ...successors];
  const lastIndexes = disks.map(({ remains }) => remains?.lastIndex ?? 0);
  const knownIndex = Math.max(aboveFence, backup.redis?.index ?? 0, ...lastIndexes);
  const mesh = { meshId: ulid(), meshName, supersedes };
  const staged = await StagedFolder.nextTo(folder);
  try {
    const source = await openRaftStorage({ dir: backup.folder });
    let recoveredIndex: number;
    try {
      const surviving = survivingStateOf(source);
      const queues = isCopy ? await queuesOf(surviving) : undefined;
      const state = await recoveredState(surviving, { nowMs, knownIndex }, (machine, index) => {
        if (queues !== undefined) turnIntoCopy(machine, queues);
        keepCurrentTokens(machine.tokens, index, { dataDir, supersedes, continuations });
      });
      const target = await openRaftStorage({ dir: staged.stagingDir });
      const member = { ...self, id: nodeId(self.id) };
      await bootstrapFromSnapshot(target, member, mesh, state).finally(() => target.close());
      recoveredIndex = state.index;
    } finally {
      await source.close();
    }
    await setAside(disks, asideDir);
    await staged.commit();
    return { meshId: mesh.meshId, recoveredIndex };
  } catch (error) {
    throw rejectionFrom(error, `${folder} could not be created`);
  } finally {
    await staged.discard();
  }
}
