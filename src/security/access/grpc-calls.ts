// The right that each gRPC method requires: the public API, plus the worker and peer protocols.
import { HealthService } from "../../gen/grpc/health/v1/health.js";
import { ServerReflectionService as AlphaReflection } from "../../gen/grpc/reflection/v1alpha/reflection.js";
import { ServerReflectionService } from "../../gen/grpc/reflection/v1/reflection.js";
import { ExternalWorkerServiceService } from "../../gen/mesh/v1/external_worker_service.js";
import { LivenessServiceService } from "../../gen/mesh/v1/liveness_service.js";
import { MembershipServiceService } from "../../gen/mesh/v1/membership_service.js";
import { PresenceServiceService } from "../../gen/mesh/v1/presence_service.js";
import { WorkerServiceService } from "../../gen/mesh/v1/worker_service.js";
import { RaftServiceService } from "../../gen/raft/v1/raft.js";
import type { Right } from "./grants.js";
import { type RpcName, RPCS, SERVICES } from "../../contract/operations.js";

type Service = Readonly<Record<string, { readonly path: string }>>;

/** Returns the path and the required right of each method of the service. */
function rightsByPath<S extends Service>(
  service: S,
  rights: Readonly<Record<keyof S, Right>>,
): readonly (readonly [string, Right])[] {
  return Object.entries(service).map(([method, { path }]) => [path, rights[method as keyof S]]);
}

/** Right by path, `/package.Service/Method`. */
export const GRPC_RIGHTS: ReadonlyMap<string, Right> = new Map([
  ...Object.values(SERVICES).flatMap((service: Service) =>
    Object.entries(service).map(([name, { path }]) => [path, RPCS[name as RpcName].right] as const),
  ),
  // A worker receives task data and reports outcomes.
  ...rightsByPath(ExternalWorkerServiceService, { work: "operate" }),
  ...rightsByPath(PresenceServiceService, { hold: "operate", inquire: "mesh" }),
  ...rightsByPath(RaftServiceService, { exchange: "mesh" }),
  ...rightsByPath(MembershipServiceService, { joinMesh: "mesh" }),
  ...rightsByPath(LivenessServiceService, { probe: "mesh" }),
  ...rightsByPath(WorkerServiceService, { attach: "mesh" }),
  ...rightsByPath(HealthService, { check: "public", watch: "public", list: "public" }),
  ...rightsByPath(ServerReflectionService, { serverReflectionInfo: "read" }),
  ...rightsByPath(AlphaReflection, { serverReflectionInfo: "read" }),
]);
