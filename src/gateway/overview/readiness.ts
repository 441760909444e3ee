// Decides whether every machine is fully back, so that the next one may be restarted. Fault tolerance needs enough
// voters and replicas to work; this needs all of them to. It is a pure function of the mesh's live state.
import type { Readiness } from "../../contract/resources/overview.js";
import {
  type GetClusterResponse,
  type ListWorkersResponse,
  WorkerState,
} from "../../gen/mesh/v1/cluster_service.js";
import { addressText } from "../../platform/redis/sentinel.js";
import type { GroupTopology, RedisTopology } from "../../platform/redis/topology.js";
import { faultsOf } from "./health.js";

export interface ReadinessInput {
  /** Undefined if no node responded. */
  readonly cluster: GetClusterResponse | undefined;
  /** Undefined if no leader responded. */
  readonly leader: ListWorkersResponse | undefined;
  readonly redis: RedisTopology;
  /** The nodes in the registry, which includes those that are asking to join. */
  readonly registered: readonly { readonly id: string }[];
  /** `nodes.voters` */
  readonly wantedVoters: number;
}

export function assessReadiness(input: ReadinessInput): Readiness {
  const reasons = [...new Set(reasonsOf(input))];
  return { ready: reasons.length === 0, reasons };
}

function reasonsOf({ cluster, leader, redis, registered, wantedVoters }: ReadinessInput): string[] {
  if (cluster === undefined) return ["no node of the mesh responded in time"];
  const faults = faultsOf(cluster).map(({ message }) => message);
  if (cluster.leaderId === "") return ["the mesh has no leader", ...faults];
  if (cluster.nodeId !== cluster.leaderId || leader === undefined)
    return ["the leader is not serving yet", ...faults];
  const { connected = false, error = "" } = cluster.redis ?? {};
  const redisState = connected ? error : "the nodes cannot reach Redis";
  const own = [...(redisState === "" ? [] : [redisState]), ...faults];
  // The other checks would only repeat a fault in vaguer words. They cover nodes that report nothing.
  if (own.length > 0) return own;
  const joining = registered
    .filter(({ id }) => !cluster.members.some((member) => member.id === id))
    .map(({ id }) => `node ${id} has not joined yet`);
  return [...joining, ...memberReasons(cluster, leader, wantedVoters), ...redisReasons(redis)];
}

function memberReasons(
  { members }: GetClusterResponse,
  { workers }: ListWorkersResponse,
  wantedVoters: number,
): string[] {
  const lacksVoters = members.filter(({ voter }) => voter).length < wantedVoters;
  return members.flatMap(({ id, voter }) => {
    const { state = WorkerState.LOST } = workers.find((worker) => worker.id === id) ?? {};
    if (state === WorkerState.LOST) return [`node ${id} has not attached to the leader`];
    const awaitsVote = !voter && lacksVoters && state === WorkerState.ACTIVE;
    return awaitsVote ? [`node ${id} is not a voter yet`] : [];
  });
}

function redisReasons(redis: RedisTopology): string[] {
  if (redis.kind === "unreadable") return [`the gateway cannot inspect Redis: ${redis.reason}`];
  return redis.kind === "group" ? groupReasons(redis).sort() : [];
}

/** Any Sentinel may have to perform the next failover, so each must see the whole group. */
function groupReasons({ sentinels, servers }: GroupTopology): string[] {
  const viewOf = (address: string) => servers.find((one) => addressText(one) === address);
  if (new Set(sentinels.map(({ primary }) => addressText(primary))).size > 1)
    return ["the Sentinels disagree about the Redis primary"];
  return sentinels.flatMap((sentinel) => {
    const { primary, replicas, peers } = sentinel;
    const name = `Sentinel ${addressText(sentinel)}`;
    const own = viewOf(addressText(primary));
    if (sentinel.isTilted) return [`${name} is in TILT mode for 30 s after a stall`];
    if (!primary.isUp || own?.role !== "primary")
      return [`the Redis primary ${addressText(primary)} is down or being replaced`];
    if (peers.length + 1 < sentinels.length || replicas.length < own.connectedReplicas)
      return [`${name} has not discovered the whole group yet`];
    const absent = peers.filter(({ id, isUp }) => !isUp || !sentinels.some((one) => one.id === id));
    const unsynced = replicas.filter(
      (one) =>
        !one.isUp || !one.isPromotable || viewOf(addressText(one))?.role !== "synced-replica",
    );
    return [
      ...absent.map((peer) => `Sentinel ${addressText(peer)} is not reachable`),
      ...unsynced.map((one) => `the Redis replica ${addressText(one)} cannot be promoted yet`),
    ];
  });
}
