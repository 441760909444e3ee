// Reads the state from which /health and the gateway's metrics derive health, fault tolerance and readiness.
import type { HealthReport } from "../../contract/resources/overview.js";
import { renameHosts } from "../../platform/redis/sentinel.js";
import type { RedisTopology } from "../../platform/redis/topology.js";
import { orUndefined } from "../../rpc/calls/mesh-rejection.js";
import {
  assessFaultTolerance,
  machineCountOf,
  runsInContainer,
} from "../overview/fault-tolerance.js";
import { healthReport } from "../overview/health.js";
import { MachineReadiness } from "../overview/machine-readiness.js";
import { readCluster, readWithoutCounts } from "../overview/read-cluster.js";
import { assessReadiness, type ReadinessInput } from "../overview/readiness.js";
import type { CallerMesh } from "../mesh.js";
import type { RouteContext } from "./context.js";

export interface MeshCondition {
  readonly report: Required<HealthReport>;
  readonly redis: RedisTopology;
  /** Undefined if no node responded. */
  readonly machineCount: number | undefined;
}

type MeshContext = Omit<RouteContext, "meshOf" | "machine" | "localCalls" | "streamBudget">;

/** Reports a missing leader instead of waiting for one. */
export async function readCondition(
  mesh: CallerMesh,
  context: MeshContext,
): Promise<MeshCondition> {
  const { directory, certificates, access } = context;
  const state = await readState(mesh, context);
  const { cluster, leader, redis } = state;
  const isContainerized = runsInContainer(process.env);
  const report = {
    ...healthReport({
      cluster,
      leader,
      registryError: directory.redisError,
      certificateProblem: certificates?.problem ?? access?.problem,
    }),
    faultTolerance: assessFaultTolerance({ cluster, redis, isContainerized }),
    readiness: assessReadiness(state),
  };
  return { report, redis, machineCount: cluster && machineCountOf(cluster) };
}

/** Undefined if the gateway does not belong to a node's machine. */
export function machineReadinessOf(context: MeshContext): MachineReadiness | undefined {
  const { mesh, config } = context;
  if (config.nodes.id === undefined) return undefined;
  return new MachineReadiness(config.nodes.id, {
    readMesh: () => readState(mesh, context),
    readCluster: () => readWithoutCounts(mesh),
    monotonicMs: () => performance.now(),
  });
}

async function readState(
  mesh: CallerMesh,
  { config, directory, redisTopology }: MeshContext,
): Promise<ReadinessInput> {
  const [cluster, leader, topology] = await Promise.all([
    readCluster(mesh),
    orUndefined(mesh.workers("short")),
    redisTopology.read(),
  ]);
  const machines = cluster?.fitness?.machines ?? [];
  const redis = renameHosts(
    topology,
    (host) => machines.find(({ addresses }) => addresses.includes(host))?.host ?? host,
  );
  const [registered, wantedVoters] = [directory.records(), config.nodes.voters];
  return { cluster, leader, redis, registered, wantedVoters };
}
