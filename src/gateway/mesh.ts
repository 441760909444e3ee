// The mesh as the routes see it.
import type {
  GetClusterResponse,
  ListWorkersResponse,
  TransferLeadershipResponse,
  VerifyResponse,
  Worker,
} from "../gen/mesh/v1/cluster_service.js";
import type { Operation } from "../gen/mesh/v1/operation.js";
import type { GetStatisticsRequest, GetStatisticsResponse } from "../gen/mesh/v1/statistics.js";
import type { Task } from "../gen/mesh/v1/task.js";
import type {
  GetTaskRequest,
  SubmitTaskRequest,
  SubmitTaskResponse,
} from "../gen/mesh/v1/task_service.js";
import type { ListTaskLogsRequest, ListTaskLogsResponse } from "../gen/mesh/v1/task_log.js";
import type { WhyTaskResponse } from "../gen/mesh/v1/task_why.js";
import type { RegistryView } from "../platform/discovery/registry-watch.js";
import type { BulkCalls } from "../rpc/calls/bulk-calls.js";
import type { ClusterListener } from "../rpc/calls/cluster-follower.js";
import type { DeadLetterCalls } from "../rpc/calls/dead-letter-calls.js";
import type { Patience } from "../rpc/calls/mesh-calls.js";
import type { QueueCalls } from "../rpc/calls/queue-calls.js";
import type { ScheduleCalls } from "../rpc/calls/schedule-calls.js";
import type { SubmitOutcome } from "../rpc/calls/submit-all.js";
import type { WatchRequest, WatchStep } from "../rpc/calls/task-watch.js";

/** The registry in Redis, as the gateway reads it. */
export type Registry = Pick<RegistryView, "records" | "formation" | "redisError">;

/** What is asked for one caller: the nodes go by what he may do. Every method rejects with MeshRefusal where the mesh refused or did not answer in time. */
export interface CallerMesh {
  /** The id is chosen here. */
  submit(item: SubmitTaskRequest): Promise<SubmitTaskResponse>;
  /** Each has an outcome of its own: never rejects. */
  submitAll(items: readonly SubmitTaskRequest[]): Promise<readonly SubmitOutcome[]>;
  get(request: GetTaskRequest, signal: AbortSignal): Promise<Task>;
  logs(request: ListTaskLogsRequest): Promise<ListTaskLogsResponse>;
  cancel(id: string, operation: Operation): Promise<Task>;
  retry(id: string, operation: Operation): Promise<Task>;
  /** Why a task stands where it does. */
  why(id: string): Promise<WhyTaskResponse>;
  /** Changes of tasks until `signal` is aborted; see TaskWatch. */
  watch(request: WatchRequest, signal: AbortSignal): AsyncIterable<WatchStep>;
  readonly schedules: ScheduleCalls;
  readonly queues: QueueCalls;
  readonly deadLetters: DeadLetterCalls;
  readonly bulk: BulkCalls;
  workers(patience?: Patience): Promise<ListWorkersResponse>;
  cluster(patience?: Patience): Promise<GetClusterResponse>;
  statistics(request: GetStatisticsRequest): Promise<GetStatisticsResponse>;
  transfer(to: string, operation: Operation): Promise<TransferLeadershipResponse>;
  drain(workerId: string, operation: Operation): Promise<Worker>;
  verify(signal: AbortSignal): Promise<VerifyResponse>;
}

/** The mesh as the gateway itself asks it, which may do everything. */
export interface Mesh extends CallerMesh {
  /** The mesh as its leader sees it, now and at each change; returns how to end that. */
  onCluster(listener: ClusterListener): () => void;
  /** For somebody who calls the gateway. @param caller as `callerText` writes it */
  callingFor(caller: string): CallerMesh;
}
