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
import { assessReadiness } from "../overview/readiness.js";
import type { CallerMesh } from "../mesh.js";
import type { RouteContext } from "./context.js";

export interface MeshCondition {
  readonly report: Required<HealthReport>;
  readonly redis: RedisTopology;
  /** Undefined if no node responded. */
  readonly machineCount: number | undefined;
}

/** Reports a missing leader instead of waiting for one. */
export async function readCondition(
  mesh: CallerMesh,
  { config, directory, redisTopology, certificates, access }: RouteContext,
): Promise<MeshCondition> {
  const [cluster, leader, topology] = await Promise.all([
    orUndefined(mesh.cluster("short")),
    orUndefined(mesh.workers("short")),
    redisTopology.read(),
  ]);
  const machines = cluster?.fitness?.machines ?? [];
  const redis = renameHosts(
    topology,
    (host) => machines.find(({ addresses }) => addresses.includes(host))?.host ?? host,
  );
  const isContainerized = runsInContainer(process.env);
  const [registered, wantedVoters] = [directory.records(), config.nodes.voters];
  const report = {
    ...healthReport({
      cluster,
      leader,
      registryError: directory.redisError,
      certificateProblem: certificates?.problem ?? access?.problem,
    }),
    faultTolerance: assessFaultTolerance({ cluster, redis, isContainerized }),
    readiness: assessReadiness({ cluster, leader, redis, registered, wantedVoters }),
  };
  return { report, redis, machineCount: cluster && machineCountOf(cluster) };
}
