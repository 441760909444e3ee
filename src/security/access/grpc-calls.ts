// What each method of a node takes. A method that is new has no row here, and does not compile without one.
import { HealthService } from "../../gen/grpc/health/v1/health.js";
import { ServerReflectionService as AlphaReflection } from "../../gen/grpc/reflection/v1alpha/reflection.js";
import { ServerReflectionService } from "../../gen/grpc/reflection/v1/reflection.js";
import { ChaosServiceService } from "../../gen/mesh/v1/chaos_service.js";
import { ClusterServiceService } from "../../gen/mesh/v1/cluster_service.js";
import { ExternalWorkerServiceService } from "../../gen/mesh/v1/external_worker_service.js";
import { LivenessServiceService } from "../../gen/mesh/v1/liveness_service.js";
import { MembershipServiceService } from "../../gen/mesh/v1/membership_service.js";
import { PresenceServiceService } from "../../gen/mesh/v1/presence_service.js";
import { QueueServiceService } from "../../gen/mesh/v1/queue_service.js";
import { ScheduleServiceService } from "../../gen/mesh/v1/schedule_service.js";
import { TaskServiceService } from "../../gen/mesh/v1/task_service.js";
import { WorkerServiceService } from "../../gen/mesh/v1/worker_service.js";
import { RaftServiceService } from "../../gen/raft/v1/raft.js";
import type { Right } from "./grants.js";

type Service = Readonly<Record<string, { readonly path: string }>>;

/** One row for each method of the service: path and right. */
function rights<S extends Service>(
  service: S,
  rows: Readonly<Record<keyof S, Right>>,
): readonly (readonly [string, Right])[] {
  return Object.entries(service).map(([method, { path }]) => [path, rows[method as keyof S]]);
}

/** Right by path, `/package.Service/Method`. */
export const GRPC_RIGHTS: ReadonlyMap<string, Right> = new Map([
  ...rights(TaskServiceService, {
    submitTask: "submit",
    submitTasks: "submit",
    getTask: "read",
    listTasks: "read",
    listTaskLogs: "read",
    countTasks: "read",
    groupDeadLetters: "read",
    whyTask: "read",
    watchTasks: "read",
    cancelTask: "operate",
    retryTask: "operate",
    changeTasks: "operate",
    retryDeadLetters: "operate",
    dropDeadLetters: "operate",
  }),
  ...rights(QueueServiceService, {
    listQueues: "read",
    getQueue: "read",
    limitQueue: "operate",
    pauseQueue: "operate",
    resumeQueue: "operate",
  }),
  ...rights(ScheduleServiceService, {
    getSchedule: "read",
    listSchedules: "read",
    putSchedule: "operate",
    deleteSchedule: "operate",
  }),
  ...rights(ClusterServiceService, {
    getCluster: "find",
    watchCluster: "read",
    watchNode: "read",
    listWorkers: "read",
    getStatistics: "read",
    verify: "admin",
    transferLeadership: "admin",
    drainWorker: "admin",
  }),
  ...rights(ChaosServiceService, { listLinks: "read", setLink: "admin", healLinks: "admin" }),
  // It is given the data of tasks, and says what came of them.
  ...rights(ExternalWorkerServiceService, { work: "operate" }),
  ...rights(PresenceServiceService, { hold: "operate", inquire: "mesh" }),
  ...rights(RaftServiceService, { exchange: "mesh" }),
  ...rights(MembershipServiceService, { joinMesh: "mesh" }),
  ...rights(LivenessServiceService, { probe: "mesh" }),
  ...rights(WorkerServiceService, { attach: "mesh" }),
  ...rights(HealthService, { check: "public", watch: "public", list: "public" }),
  ...rights(ServerReflectionService, { serverReflectionInfo: "read" }),
  ...rights(AlphaReflection, { serverReflectionInfo: "read" }),
]);
