// Decides whether the mesh would survive the loss of any one machine, as a pure function of its live state.
// A machine is identified by the host that its processes advertise.
import {
  type HostPort,
  isLoopback,
  joinHostPort,
  parseHostPort,
} from "../../contract/input/host-port.js";
import type { FaultTolerance } from "../../contract/resources/overview.js";
import type { ClusterMember, GetClusterResponse } from "../../gen/mesh/v1/cluster_service.js";
import type { GroupTopology, RedisTopology, SentinelView } from "../../platform/redis/topology.js";

type Member = Pick<ClusterMember, "id" | "address" | "voter" | "reachable">;
type Cluster = Pick<GetClusterResponse, "nodeId" | "leaderId" | "redis"> & {
  readonly members: readonly Member[];
};

export interface FaultToleranceInput {
  /** Undefined if no node responded. */
  readonly cluster: Cluster | undefined;
  readonly redis: RedisTopology;
  /** Containers on one machine advertise different hosts. */
  readonly isContainerized: boolean;
}

interface Finding {
  readonly verdict: "no" | "unknown";
  readonly reason: string;
}

const no = (reason: string): Finding => ({ verdict: "no", reason });
const unknown = (reason: string): Finding => ({ verdict: "unknown", reason });

export function assessFaultTolerance(input: FaultToleranceInput): FaultTolerance {
  const findings = findingsOf(input);
  for (const verdict of ["no", "unknown"] as const) {
    const reasons = findings.filter((one) => one.verdict === verdict).map(({ reason }) => reason);
    if (reasons.length > 0) return { survivesMachineLoss: verdict, reasons: [...new Set(reasons)] };
  }
  return { survivesMachineLoss: "yes", reasons: [] };
}

/** Kubernetes sets the first variable. The second is a convention of container runtimes and images. */
export function runsInContainer(env: NodeJS.ProcessEnv): boolean {
  return Boolean(env["KUBERNETES_SERVICE_HOST"]) || Boolean(env["container"]);
}

function findingsOf({ cluster, redis, isContainerized }: FaultToleranceInput): Finding[] {
  if (cluster === undefined) return [unknown("no node of the mesh responded in time")];
  if (cluster.leaderId === "") return [no("the mesh has no leader")];
  const machines = new Set(cluster.members.map(machineOfMember));
  if (machines.size === 1) return [no("all nodes run on one machine")];
  return [
    ...voterFindings(cluster),
    ...(cluster.redis?.connected === true ? [] : [no("the nodes cannot reach Redis")]),
    ...redisFindings(redis, machines),
    ...(isContainerized ? [unknown("the mesh runs in containers, which may share a machine")] : []),
  ];
}

function voterFindings({ members, nodeId, leaderId }: Cluster): Finding[] {
  // A follower does not know which other followers are alive.
  const isFromLeader = nodeId === leaderId;
  const voters = members.filter(({ voter }) => voter);
  const live = voters.filter(({ reachable }) => reachable || !isFromLeader);
  const needed = majorityOf(voters.length);
  const critical = criticalMachines(live.map(machineOfMember), needed);
  if (critical === "") return isFromLeader ? [] : [unknown("the leader did not respond")];
  const state = `${live.length} of ${voters.length} voters are up and a majority is ${needed}`;
  return [no(`${state}: losing ${critical} would leave too few`)];
}

function redisFindings(redis: RedisTopology, nodeMachines: ReadonlySet<string>): Finding[] {
  switch (redis.kind) {
    case "unreadable":
      return [unknown(`the gateway cannot inspect Redis: ${redis.reason}`)];
    case "cluster":
      return [unknown("Redis Cluster manages its own failover, which taskmesh cannot check")];
    case "single":
      return nodeMachines.has(machineOf(redis)) || isLoopback(redis.host)
        ? [no(`the only Redis runs on ${redis.host}, without Sentinel`)]
        : [unknown(`Redis at ${redis.host} is external, so taskmesh cannot check its failover`)];
    case "group":
      return groupFindings(redis).sort((a, b) => a.reason.localeCompare(b.reason));
  }
}

/** Any Sentinel may be elected to perform the failover, so each must be able to. */
function groupFindings(group: GroupTopology): Finding[] {
  const { sentinels } = group;
  const active = sentinels.filter(({ isTilted }) => !isTilted);
  if (new Set(active.map(({ primary }) => addressOf(primary))).size > 1) {
    return [no("the Sentinels disagree about the Redis primary")];
  }
  const election = active.flatMap((sentinel) => electionFindings(sentinel, group));
  const tilted = sentinels
    .filter(({ isTilted }) => isTilted)
    .map((one) => no(`Sentinel ${addressOf(one)} is in TILT mode for 30 s after a stall`));
  const isTiltCritical = active.length === 0 || election.some(({ verdict }) => verdict === "no");
  return [
    ...election,
    ...(isTiltCritical ? tilted : []),
    ...active.flatMap((sentinel) => replicaFindings(sentinel, group)),
  ];
}

/** A failover needs the quorum, and a majority of every Sentinel ever seen, including dead ones. */
function electionFindings(sentinel: SentinelView, { sentinels }: GroupTopology): Finding[] {
  const known = [{ ...sentinel, isUp: true }, ...sentinel.peers];
  if (!sentinels.every(({ id }) => known.some((one) => one.id === id))) {
    return [no(`Sentinel ${addressOf(sentinel)} has not discovered all other Sentinels yet`)];
  }
  const viewOf = (id: string) => sentinels.find((one) => one.id === id);
  const ready = known.filter(({ id, isUp }) => isUp && viewOf(id)?.isTilted !== true);
  const needed = Math.max(sentinel.quorum, majorityOf(known.length));
  const critical = criticalMachines(ready.map(machineOf), needed);
  if (critical !== "") {
    const state = `${ready.length} of ${known.length} Sentinels are ready and a failover needs ${needed}`;
    return [no(ready.length < needed ? state : `${state}: losing ${critical} would leave too few`)];
  }
  const silent = ready.filter(({ id }) => viewOf(id) === undefined);
  const confirmed = ready.filter((one) => !silent.includes(one));
  if (criticalMachines(confirmed.map(machineOf), needed) === "") return [];
  return silent.map((one) => unknown(`the gateway cannot inspect Sentinel ${addressOf(one)}`));
}

function replicaFindings(sentinel: SentinelView, { servers }: GroupTopology): Finding[] {
  const { primary, replicas } = sentinel;
  const viewOf = (at: HostPort) => servers.find((one) => addressOf(one) === addressOf(at));
  const unreadable = (at: HostPort) => unknown(`the gateway cannot inspect Redis ${addressOf(at)}`);
  const own = viewOf(primary);
  if (!primary.isUp || (own !== undefined && own.role !== "primary")) {
    return [no(`the Redis primary ${addressOf(primary)} is down or being replaced`)];
  }
  if (own === undefined) return [unreadable(primary)];
  // A replica that a failover overlooks would follow the dead primary forever.
  if (replicas.length < own.connectedReplicas) {
    return [no(`Sentinel ${addressOf(sentinel)} has not discovered all Redis replicas yet`)];
  }
  const candidates = replicas.filter(
    (one) => one.isUp && one.isPromotable && machineOf(one) !== machineOf(primary),
  );
  if (candidates.some((one) => viewOf(one)?.role === "synced-replica")) return [];
  const silent = candidates.filter((one) => viewOf(one) === undefined);
  if (silent.length > 0) return silent.map(unreadable);
  return [no(`the Redis primary on ${primary.host} has no in-sync replica on another machine`)];
}

/**
 * Names the machines whose loss would leave fewer than `needed` processes. Empty if there are none.
 * @param machines the machine of each live process
 */
function criticalMachines(machines: readonly string[], needed: number): string {
  return [...new Set(machines)]
    .filter((lost) => machines.filter((machine) => machine !== lost).length < needed)
    .sort()
    .join(" or ");
}

const majorityOf = (count: number): number => Math.floor(count / 2) + 1;
const addressOf = ({ host, port }: HostPort): string => joinHostPort(host, port);

function machineOfMember({ address }: Member): string {
  return machineOf(parseHostPort(address) ?? { host: address });
}

function machineOf({ host }: Pick<HostPort, "host">): string {
  const name = host.toLowerCase();
  return name === "localhost" || name === "::1" ? "127.0.0.1" : name;
}
