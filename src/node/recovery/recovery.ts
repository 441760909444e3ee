// Recovers a single-node mesh after a majority of the disks is lost: from a survivor's disk, from a backup, or
// from Redis if no disk is left. A recovery is first planned without changing anything, so that the operator
// can see what will be lost.
import { readdir, rm } from "node:fs/promises";
import path from "node:path";
import type { ChannelCredentials } from "@grpc/grpc-js";
import { ulid } from "ulid";
import { RedisKeys } from "../../queue/redis/keys.js";
import {
  bootstrapFromSnapshot,
  nodeId,
  openRaftStorage,
  forceNewCluster,
  type PersistedStateSummary,
  summarizeStorage,
} from "../../raft/index.js";
import { ClientPool } from "../../rpc/transport/client-pool.js";
import { identifyListener } from "../api/peers/identify-listener.js";
import type { MemberAddress } from "../membership/cluster-bootstrap.js";
import { listDisks, objectionOf, StagedFolder } from "./disks.js";
import { RecoveryRefused, rejectionFrom } from "./errors.js";
import { lastEntryTime, recoveredState, survivingStateOf } from "./recovered-state.js";
import {
  connectRedis,
  lineageIn,
  type RedisEvidence,
  readRedisEvidence,
  type RedisTarget,
} from "./redis-evidence.js";
import { snapshotFromRedis } from "./redis-snapshot.js";

export interface SurvivorPlan {
  readonly folder: string;
  readonly nodeId: string;
  readonly meshId: string;
  /** Undefined if the directory does not record it. */
  readonly meshName: string | undefined;
  readonly remains: PersistedStateSummary;
  /** The time of its last change, if it has any. */
  readonly lastEntryAt: string | undefined;
  /** The other members of its configuration, and whether they are alive. */
  readonly others: readonly (ProbedMember & { readonly isVoter: boolean })[];
  /** Why the sibling disks rule out a recovery, if they do. */
  readonly objection: string | undefined;
  /** Undefined if Redis could not be read, in which case `redisError` has the reason. */
  readonly redis: RedisEvidence | undefined;
  readonly redisError: string | undefined;
}

/**
 * Reports what a survivor's disk holds and what it is known to lack. Changes nothing.
 * @param target undefined if no Redis is configured
 * @param channel for calls to the other members; default: no TLS
 * @param isCopy whether the folder is to become a separate mesh, so that the other members do not matter
 * @throws RecoveryRefused, DataFolderLocked while a node runs on the folder, LogCorrupt
 */
export async function planFromSurvivor(
  folder: string,
  target: RedisTarget | undefined,
  channel?: ChannelCredentials,
  isCopy = false,
): Promise<SurvivorPlan> {
  const { identity, remains, lastEntryAt } = await readDataDir(folder);
  const { serverId, meshId, meshName } = identity;
  const { voters, outgoing, learners } = remains.membership;
  const isOther = ({ id }: { readonly id: string }): boolean => !isCopy && id !== serverId;
  const otherVoters = [...voters, ...outgoing].filter(isOther);
  const probe = (members: typeof otherVoters) => probeMembers(members, meshId, channel);
  const others = [
    ...(await probe(otherVoters)).map((one) => ({ ...one, isVoter: true })),
    ...(await probe(learners.filter(isOther))).map((one) => ({ ...one, isVoter: false })),
  ];
  const redisResult = await queryRedis(target, remains.lastIndex);
  const objection = objectionOf(await listDisks(path.dirname(folder)), meshId, remains.membership);
  return {
    folder,
    nodeId: serverId,
    meshId,
    meshName,
    remains,
    lastEntryAt,
    others,
    objection,
    ...redisResult,
  };
}

/** Why a plan must not be carried out, or undefined if it is safe. */
export function obstacleOf(plan: SurvivorPlan): string | undefined {
  const alive = plan.others.find(({ isVoter, isAlive }) => isVoter && isAlive);
  if (alive !== undefined) {
    return (
      `${alive.id} at ${alive.address} ${alive.told}: restore a majority of the voters ` +
      "to avoid data loss; if they are permanently lost, stop the remaining nodes first"
    );
  }
  if (plan.objection !== undefined) return plan.objection;
  const successors = successorsOf(plan.meshId, plan.redis);
  const registered = plan.redis?.registered.find(({ id, meshId = "" }) =>
    meshId === plan.meshId
      ? plan.others.some((other) => other.isVoter && other.id === id)
      : successors.includes(meshId),
  );
  if (registered === undefined) return undefined;
  return `${registered.id} was registered in Redis a moment ago and may still be running; retry in 10 s`;
}

/** The meshes that replaced this one in earlier recoveries, if the last of them still owns Redis. */
function successorsOf(meshId: string, redis: RedisEvidence | undefined): readonly string[] {
  if (redis?.meshId === undefined || !redis.supersedes.includes(meshId)) return [];
  return [...redis.supersedes, redis.meshId];
}

export interface RecoveryOptions {
  readonly nowMs: number;
  /** New fences are higher than this one, whatever the recovery estimates. */
  readonly aboveFence?: number | undefined;
}

export interface RecoveryResult {
  readonly meshId: string;
  /** The new log starts after this index. */
  readonly recoveredIndex: number;
}

/**
 * Recovers the mesh from a survivor's disk. If it is interrupted, no node starts on the folder, and it can be
 * repeated.
 * @param meshName the name of the new mesh; the old one may have had another
 * @throws RecoveryRefused, DataFolderLocked, StorageFailure, VersionTooNew
 */
export async function recoverFromSurvivor(
  { folder, redis }: Pick<SurvivorPlan, "folder" | "redis">,
  meshName: string,
  { nowMs, aboveFence = 0 }: RecoveryOptions,
): Promise<RecoveryResult> {
  const storage = await openRaftStorage({ dir: folder });
  try {
    const knownIndex = Math.max(aboveFence, redis?.index ?? 0);
    const state = await recoveredState(survivingStateOf(storage), { nowMs, knownIndex });
    const meshId = ulid();
    const supersedes = successorsOf(storage.identity?.meshId ?? "", redis);
    await forceNewCluster(storage, { meshId, meshName, supersedes }, state);
    return { meshId, recoveredIndex: state.index };
  } catch (error) {
    throw rejectionFrom(error, `recovery of ${folder} failed and must be run again`);
  } finally {
    await storage.close();
  }
}

export interface RedisRecoveryResult extends RecoveryResult {
  /** The last entry that Redis had applied. */
  readonly index: number;
  readonly tasks: number;
  readonly running: number;
  readonly settingsIndex: number | undefined;
}

export interface RedisRecoveryOptions extends RecoveryOptions {
  readonly target: RedisTarget;
  /** The directory for the node's state. It must be empty or absent. */
  readonly folder: string;
  readonly nodeId: string;
  /** host:port at which the node will be reached. */
  readonly address: string;
  /** For calls to members that may be alive. Default: no TLS. */
  readonly channel?: ChannelCredentials | undefined;
}

/** @throws RecoveryRefused, RedisUnavailable, StorageFailure */
export async function recoverFromRedis(
  options: RedisRecoveryOptions,
): Promise<RedisRecoveryResult> {
  const { target, folder, address, nowMs, aboveFence = 0 } = options;
  const evidence = await readRedisEvidence(target, 0);
  if (evidence.index <= 0) {
    throw new RecoveryRefused(
      evidence.index === 0
        ? `Redis has no data for a mesh named ${target.mesh}`
        : "Redis is only partially restored and cannot be used for recovery",
    );
  }
  await requireNoLiveNode(evidence, options.channel);
  await requireNoDisk(path.dirname(folder));
  const staged = await StagedFolder.begin(folder);
  const contentFile = `${staged.stagingDir}.content`;
  const redis = await connectRedis(target);
  try {
    const source = { redis, keys: new RedisKeys(target.mesh) };
    const snapshot = await snapshotFromRedis(source, contentFile, nowMs);
    const state = await recoveredState(snapshot, { nowMs, knownIndex: aboveFence });
    const meshId = ulid();
    const storage = await openRaftStorage({ dir: staged.stagingDir });
    try {
      const mesh = { meshId, meshName: target.mesh, supersedes: [...new Set(lineageIn(evidence))] };
      await bootstrapFromSnapshot(storage, { id: nodeId(options.nodeId), address }, mesh, state);
    } finally {
      await storage.close();
    }
    await staged.commit();
    const { last, tasks, running, settingsIndex } = snapshot;
    return {
      meshId,
      recoveredIndex: state.index,
      index: last.index,
      tasks,
      running,
      settingsIndex,
    };
  } catch (error) {
    throw rejectionFrom(error, `${folder} could not be created`);
  } finally {
    redis.disconnect();
    await rm(contentFile, { force: true });
    await staged.discard();
  }
}

/** Rejects if a node with a disk may be alive, whether or not it can reach Redis. */
async function requireNoLiveNode(
  { registered, members, meshId = "" }: RedisEvidence,
  channel: ChannelCredentials | undefined,
): Promise<void> {
  const known = registered.find((node) => node.meshId !== undefined);
  if (known !== undefined) {
    throw new RecoveryRefused(
      `${known.id} was registered in Redis a moment ago, with a disk: recover from that ` +
        "disk, or retry in 10 s",
    );
  }
  const alive = (await probeMembers(members, meshId, channel)).find(({ isAlive }) => isAlive);
  if (alive === undefined) return;
  throw new RecoveryRefused(
    `${alive.id} at ${alive.address} ${alive.told}: recover from its disk, or stop it first`,
  );
}

/** Rejects if any disk survives, because it has acknowledged entries that may not have reached Redis. */
async function requireNoDisk(nodesDir: string): Promise<void> {
  const survivors = (await listDisks(nodesDir)).map(({ id }) => id);
  if (survivors.length === 0) return;
  throw new RecoveryRefused(
    `${nodesDir} has the disk of ${survivors.join(", ")}: if they are a majority of the ` +
      "voters, start the mesh to avoid data loss; otherwise recover from one of them " +
      `("taskmesh recover --id ${survivors[0] ?? ""}"), or move them away if they are ` +
      "unreadable",
  );
}

export async function readDataDir(folder: string) {
  if ((await readdir(folder).catch(() => [])).length === 0) {
    throw new RecoveryRefused(`${folder} contains no node state: there is nothing to recover`);
  }
  const storage = await openRaftStorage({ dir: folder });
  try {
    const { identity } = storage;
    if (identity === undefined) {
      throw new RecoveryRefused(`${folder} contains no node state: there is nothing to recover`);
    }
    return {
      identity,
      remains: summarizeStorage(storage),
      lastEntryAt: await lastEntryTime(storage),
    };
  } finally {
    await storage.close();
  }
}

async function queryRedis(
  target: RedisTarget | undefined,
  lastIndex: number,
): Promise<Pick<SurvivorPlan, "redis" | "redisError">> {
  if (target === undefined) return { redis: undefined, redisError: "none is configured" };
  try {
    return { redis: await readRedisEvidence(target, lastIndex), redisError: undefined };
  } catch (error) {
    const redisError = error instanceof Error ? error.message : String(error);
    return { redis: undefined, redisError };
  }
}

// Checks whether other members are alive before a recovery. In a split brain, each mesh would acknowledge
// writes that the other lacks.

export interface ProbedMember extends MemberAddress {
  /** A clause for messages, such as "does not respond". */
  readonly told: string;
  /** Also true for an unidentified process, which may be the stalled member. */
  readonly isAlive: boolean;
}

/**
 * Calls each member at its configured address.
 * @param credentials default: no TLS
 * @param meshId a node of another mesh at the address does not count
 */
export async function probeMembers(
  members: readonly MemberAddress[],
  meshId: string,
  credentials?: ChannelCredentials,
): Promise<readonly ProbedMember[]> {
  const clients = new ClientPool({ maxPeers: members.length, credentials });
  try {
    return await Promise.all(members.map((member) => probeMember(clients, member, meshId)));
  } finally {
    clients.close();
  }
}

async function probeMember(
  clients: ClientPool,
  { id, address }: MemberAddress,
  meshId: string,
): Promise<ProbedMember> {
  const listener = await identifyListener(clients, address);
  switch (listener.kind) {
    case "nobody":
      return { id, address, told: "does not respond", isAlive: false };
    case "silent":
      return {
        ...{ id, address, isAlive: true },
        told: `has an unidentified process at its address (${listener.reason})`,
      };
    case "node":
      return {
        ...{ id, address, isAlive: listener.meshId === meshId && listener.nodeId === id },
        told: `is running as ${listener.nodeId} of mesh ${listener.meshId}`,
      };
  }
}
