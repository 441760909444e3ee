// Implements grpc.health.v1.Health, for load balancers and probes.
import type { Server } from "@grpc/grpc-js";
import { HealthImplementation } from "grpc-health-check";

/** Every service of a node; "" is the node as a whole. */
export const HEALTH_SERVICES = [
  "",
  "mesh.v1.TaskService",
  "mesh.v1.StreamService",
  "mesh.v1.ClusterService",
  "mesh.v1.ScheduleService",
  "mesh.v1.ChaosService",
  "mesh.v1.QueueService",
  "mesh.v1.MembershipService",
  "mesh.v1.LivenessService",
  "mesh.v1.PresenceService",
  "mesh.v1.WorkerService",
  "mesh.v1.ExternalWorkerService",
  "raft.v1.RaftService",
  "grpc.health.v1.Health",
  "grpc.reflection.v1.ServerReflection",
  "grpc.reflection.v1alpha.ServerReflection",
] as const;

export type HealthServiceName = (typeof HEALTH_SERVICES)[number];

export class HealthService {
  // Every service starts as not serving.
  readonly #health = new HealthImplementation(
    Object.fromEntries(HEALTH_SERVICES.map((name) => [name, "NOT_SERVING"] as const)),
  );
  readonly #serving = new Map<HealthServiceName, boolean>();

  /** Watchers are notified immediately of a change. */
  setServing(service: HealthServiceName, serving: boolean): void {
    if ((this.#serving.get(service) ?? false) === serving) return;
    this.#serving.set(service, serving);
    this.#health.setStatus(service, serving ? "SERVING" : "NOT_SERVING");
  }

  /** Must be called before the server listens. */
  addToServer(server: Server): void {
    this.#health.addToServer(server);
  }
}
