// Decides whether the mesh would survive the loss of any one machine, as a pure function of its live state.
// A machine is identified by the host that its processes advertise.
import { type HostPort, isLoopback, parseHostPort } from "../../contract/input/host-port.js";
import { type MachinePart, VOTER_PARTS } from "../../contract/fitness.js";
import type { FaultTolerance } from "../../contract/resources/overview.js";
import type { ClusterMember, GetClusterResponse } from "../../gen/mesh/v1/cluster_service.js";
import type { FitnessFinding } from "../../gen/mesh/v1/fitness.js";
import { addressText } from "../../platform/redis/sentinel.js";
import type { GroupTopology, RedisTopology, SentinelView } from "../../platform/redis/topology.js";

type Member = Pick<ClusterMember, "id" | "address" | "voter" | "reachable">;
type Cluster = Pick<GetClusterResponse, "nodeId" | "leaderId" | "redis" | "fitness"> & {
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

/** What the nodes' reports rule out. A fault counts immediately, because "yes" must be true now. */
interface Faults {
  readonly all: readonly FitnessFinding[];
  /** Whether this process of a machine cannot be relied on. */
  readonly affect: (process: keyof typeof DEPENDENCIES, machine: string) => boolean;
}

/** The parts that each process needs. Without its supervisor, nothing is known about a Redis or a Sentinel. */
const DEPENDENCIES = {
  voter: VOTER_PARTS,
  redis: ["redis", "disk", "supervisor"],
  sentinel: ["sentinel", "disk", "supervisor"],
} as const satisfies Record<string, readonly MachinePart[]>;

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

export function machineCountOf({ members }: Pick<Cluster, "members">): number {
  return new Set(members.map(machineOfMember)).size;
}

function findingsOf({ cluster, redis, isContainerized }: FaultToleranceInput): Finding[] {
  if (cluster === undefined) return [unknown("no node of the mesh responded in time")];
  if (cluster.leaderId === "") return [no("the mesh has no leader")];
  const machines = new Set(cluster.members.map(machineOfMember));
  if (machines.size === 1) return [no("all nodes run on one machine")];
  const faults = faultsIn(cluster);
  return [
    ...voterFindings(cluster, faults),
    ...(cluster.redis?.connected === true ? [] : [no("the nodes cannot reach Redis")]),
    ...redisFindings(redis, machines, faults),
    ...(isContainerized ? [unknown("the mesh runs in containers, which may share a machine")] : []),
  ];
}

function faultsIn({ members, fitness }: Cluster): Faults {
  const all = fitness?.findings ?? [];
  return {
    all,
    affect: (process, machine) =>
      members
        .filter((member) => machineOfMember(member) === machine)
        .some(({ id }) => hasFault(all, id, process)),
  };
}

function hasFault(faults: Faults["all"], id: string, process: keyof typeof DEPENDENCIES): boolean {
  const parts: readonly string[] = DEPENDENCIES[process];
  return faults.some(({ nodeId, part }) => nodeId === id && parts.includes(part));
}

function voterFindings({ members, nodeId, leaderId }: Cluster, { all }: Faults): Finding[] {
  const stalled = all.find(({ part }) => part === "commit");
  if (stalled !== undefined) return [no(stalled.message)];
  // A follower does not know which other followers are alive.
  const isFromLeader = nodeId === leaderId;
  const voters = members.filter(({ voter }) => voter);
  const up = voters.filter(({ reachable }) => reachable || !isFromLeader);
  const live = up.filter(({ id }) => !hasFault(all, id, "voter"));
  const needed = majorityOf(voters.length);
  const shortage = shortageOf(live.map(machineOfMember), needed);
  if (shortage !== undefined) {
    const state = `${live.length} of ${voters.length} voters are ${live.length < up.length ? "fit" : "up"}`;
    return [no(`${state} and a majority is ${needed}${shortage}`)];
  }
  const cuts = all.filter(({ part }) => part === "link");
  const bridges = [...new Set(live.map(machineOfMember))].filter((lost) => {
    const rest = live.filter((one) => machineOfMember(one) !== lost).map(({ id }) => id);
    return !hasLinkedGroup(rest, needed, cuts);
  });
  if (bridges.length > 0)
    return [
      no(
        `without ${bridges.sort().join(" or ")}, no majority of the machines would have working links`,
      ),
    ];
  return isFromLeader ? [] : [unknown("the leader did not respond")];
}

/** Whether `size` of these nodes have no broken link between them. */
function hasLinkedGroup(ids: readonly string[], size: number, cuts: Faults["all"]): boolean {
  if (ids.length < size) return false;
  const cut = cuts.find(({ nodeId, peerId }) => ids.includes(nodeId) && ids.includes(peerId));
  const without = (end: string): string[] => ids.filter((id) => id !== end);
  return (
    cut === undefined ||
    [cut.nodeId, cut.peerId].some((end) => hasLinkedGroup(without(end), size, cuts))
  );
}

function redisFindings(
  redis: RedisTopology,
  nodeMachines: ReadonlySet<string>,
  faults: Faults,
): Finding[] {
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
      return groupFindings(redis, faults).sort((a, b) => a.reason.localeCompare(b.reason));
  }
}

/** Any Sentinel may be elected to perform the failover, so each must be able to. */
function groupFindings(group: GroupTopology, faults: Faults): Finding[] {
  const { sentinels } = group;
  const active = sentinels.filter(({ isTilted }) => !isTilted);
  if (new Set(active.map(({ primary }) => addressText(primary))).size > 1) {
    return [no("the Sentinels disagree about the Redis primary")];
  }
  const election = active.flatMap((sentinel) => electionFindings(sentinel, group, faults));
  const tilted = sentinels
    .filter(({ isTilted }) => isTilted)
    .map((one) => no(`Sentinel ${addressText(one)} is in TILT mode for 30 s after a stall`));
  const isTiltCritical = active.length === 0 || election.some(({ verdict }) => verdict === "no");
  return [
    // Across a cut link, each Sentinel would give the same reason for other machines.
    ...election.filter(({ verdict }) => verdict === "no").slice(0, 1),
    ...election.filter(({ verdict }) => verdict === "unknown"),
    ...(isTiltCritical ? tilted : []),
    ...active.flatMap((sentinel) => replicaFindings(sentinel, group, faults)),
  ];
}

/** A failover needs the quorum, and a majority of every Sentinel ever seen, including dead ones. */
function electionFindings(
  sentinel: SentinelView,
  { sentinels }: GroupTopology,
  faults: Faults,
): Finding[] {
  const known = [{ ...sentinel, isUp: true }, ...sentinel.peers];
  if (!sentinels.every(({ id }) => known.some((one) => one.id === id))) {
    return [no(`Sentinel ${addressText(sentinel)} has not discovered all other Sentinels yet`)];
  }
  const viewOf = (id: string) => sentinels.find((one) => one.id === id);
  const ready = known.filter(
    (one) =>
      one.isUp && viewOf(one.id)?.isTilted !== true && !faults.affect("sentinel", machineOf(one)),
  );
  const needed = Math.max(sentinel.quorum, majorityOf(known.length));
  const shortage = shortageOf(ready.map(machineOf), needed);
  if (shortage !== undefined) {
    const isCutOff = known.some(({ id, isUp }) => !isUp && viewOf(id) !== undefined);
    const viewpoint = isCutOff ? `as seen from ${sentinel.host}, ` : "";
    const state = `${viewpoint}${ready.length} of ${known.length} Sentinels are ready and a failover needs ${needed}`;
    return [no(state + shortage)];
  }
  const silent = ready.filter(({ id }) => viewOf(id) === undefined);
  const confirmed = ready.filter((one) => !silent.includes(one));
  if (shortageOf(confirmed.map(machineOf), needed) === undefined) return [];
  return silent.map((one) => unknown(`the gateway cannot inspect Sentinel ${addressText(one)}`));
}

function replicaFindings(
  sentinel: SentinelView,
  { sentinels, servers }: GroupTopology,
  faults: Faults,
): Finding[] {
  const { primary, replicas } = sentinel;
  const viewOf = (at: HostPort) => servers.find((one) => addressText(one) === addressText(at));
  const unreadable = (at: HostPort) =>
    unknown(`the gateway cannot inspect Redis ${addressText(at)}`);
  const own = viewOf(primary);
  const name = `the Redis primary ${addressText(primary)}`;
  if (!sentinels.some((one) => one.primary.isUp) || (own !== undefined && own.role !== "primary"))
    return [no(`${name} is down or being replaced`)];
  if (!primary.isUp) return [no(`Sentinel ${addressText(sentinel)} cannot use ${name}`)];
  if (own === undefined) return [unreadable(primary)];
  if (faults.affect("redis", machineOf(primary)))
    return [no(`the Redis primary runs on ${primary.host}, which is unfit`)];
  // A replica that a failover overlooks would follow the dead primary forever.
  if (replicas.length < own.connectedReplicas) {
    return [no(`Sentinel ${addressText(sentinel)} has not discovered all Redis replicas yet`)];
  }
  const candidates = replicas
    .filter((one) => one.isUp && one.isPromotable && machineOf(one) !== machineOf(primary))
    .filter((one) => !faults.affect("redis", machineOf(one)));
  if (candidates.some((one) => viewOf(one)?.role === "synced-replica")) return [];
  const silent = candidates.filter((one) => viewOf(one) === undefined);
  if (silent.length > 0) return silent.map(unreadable);
  return [no(`the Redis primary on ${primary.host} has no in-sync replica on another machine`)];
}

/**
 * Undefined if `needed` processes remain after the loss of any machine. Otherwise a clause that names the critical
 * machines, which is empty if there are too few processes already.
 * @param machines the machine of each live process
 */
function shortageOf(machines: readonly string[], needed: number): string | undefined {
  if (machines.length < needed) return "";
  const critical = [...new Set(machines)]
    .filter((lost) => machines.filter((machine) => machine !== lost).length < needed)
    .sort();
  return critical.length > 0 ? `: losing ${critical.join(" or ")} would leave too few` : undefined;
}

const majorityOf = (count: number): number => Math.floor(count / 2) + 1;

function machineOfMember({ address }: Member): string {
  return machineOf(parseHostPort(address) ?? { host: address });
}

function machineOf({ host }: Pick<HostPort, "host">): string {
  const name = host.toLowerCase();
  return name === "localhost" || name === "::1" ? "127.0.0.1" : name;
}
