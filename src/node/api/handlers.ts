// The handler type of each operation, and the task and cluster handlers with the backends they need.
import type { Impairment } from "../../contract/fitness.js";
import {
  type ChangeTasksRequest,
  type ChangeTasksResponse,
  type CountTasksRequest,
  type CountTasksResponse,
  type GroupDeadLettersRequest,
  type GroupDeadLettersResponse,
  TaskAction,
} from "../../gen/mesh/v1/task_selection.js";
import {
  type CancelTaskRequest,
  type GetTaskRequest,
  type ListTasksRequest,
  type ListTasksResponse,
  type RetryTaskRequest,
  type SubmitTaskResult,
  type SubmitTasksRequest,
  type WatchTasksRequest,
  type WatchTasksResponse,
} from "../../gen/mesh/v1/task_service.js";
import type {
  DrainWorkerRequest,
  GetClusterRequest,
  GetClusterResponse,
  ListWorkersResponse,
  TransferLeadershipRequest,
  TransferLeadershipResponse,
  VerifyResponse,
  WatchClusterResponse,
  Worker,
} from "../../gen/mesh/v1/cluster_service.js";
import type { WatchNodeRequest, WatchNodeResponse } from "../../gen/mesh/v1/node_watch.js";
import type { GetStatisticsRequest, GetStatisticsResponse } from "../../gen/mesh/v1/statistics.js";
import type { Task } from "../../gen/mesh/v1/task.js";
import { changeDeadLetters } from "./dead-letters.js";
import type {
  ListTaskResultsRequest,
  ListTaskResultsResponse,
} from "../../gen/mesh/v1/task_family.js";
import type { ListTaskLogsRequest, ListTaskLogsResponse } from "../../gen/mesh/v1/task_log.js";
import type { WhyTaskRequest, WhyTaskResponse } from "../../gen/mesh/v1/task_why.js";
import type {
  CarrierName,
  RequestOf,
  ResponseOf,
  RpcName,
  ServiceName,
  SERVICES,
  UnaryName,
} from "../../contract/operations.js";
import { type CallContext, timeLeftMs, type UnaryMethod } from "./server/unary-call.js";

type Handler<Name extends RpcName> = Name extends UnaryName
  ? (request: RequestOf<Name>, context: CallContext) => ResponseOf<Name> | Promise<ResponseOf<Name>>
  : (request: RequestOf<Name>, signal: AbortSignal) => AsyncIterable<ResponseOf<Name>>;

/** The logic of every RPC of a service. `serveOperations` adds scoping and forwarding. */
export type Handlers<Service extends ServiceName> = {
  readonly [
    Name in Exclude<keyof (typeof SERVICES)[Service] & RpcName, CarrierName>
  ]: Handler<Name>;
};

/** Where the leader is, as this node knows it. */
export type Leadership =
  | { readonly kind: "self" }
  | { readonly kind: "other"; readonly id: string; readonly address: string }
  | { readonly kind: "unknown" };

/** What the services need to know about this node's fitness. */
export interface NodeFitness {
  /** Set while the leader is clearly fitter than this node, which then leaves its clients to other nodes. */
  readonly sidelinedBy: Impairment | undefined;
  /** Whether this node leads, but no majority can store entries. */
  readonly isCommitStalled: boolean;
  /** Calls `listener` after either has changed. Returns a function that unsubscribes. */
  onChange(listener: () => void): () => void;
}

export interface LeadershipView {
  leadership(): Leadership;
  /**
   * Calls `listener` after every change of `leadership()`, including when the same node leads again in a new
   * term. Returns a function that unsubscribes.
   */
  onChange(listener: () => void): () => void;
}

/** Leader-only operations. On other nodes they throw QueueError "not_leader". */
export interface LeaderTaskOperations {
  /**
   * Returns a result for each item, in order.
   * @param timeoutMs how long the call may wait for the leader's flow control
   * @param rule with "keep-key-order", an item that needs Redis is not overtaken by others with its concurrency key
   */
  submit(
    request: SubmitTasksRequest,
    timeoutMs: number,
    rule?: "keep-key-order",
  ): Promise<SubmitTaskResult[]>;
  /** How much a sender should keep in flight; undefined if this node does not lead. */
  creditBytes(sender: string | undefined): number | undefined;
  /** Aborts the task if it is running. Like `retry`, it resolves once Redis reflects the change. */
  cancel(request: CancelTaskRequest): Promise<Task>;
  retry(request: RetryTaskRequest): Promise<Task>;
  edit(request: RequestOf<"editTask">): Promise<Task>;
  delete(request: RequestOf<"deleteTask">): Promise<void>;
  /** Explains a task's current state. Throws QueueError "not_found". */
  why(request: WhyTaskRequest, signal: AbortSignal): Promise<WhyTaskResponse>;
  recordSteps(
    request: RequestOf<"recordSteps">,
    timeoutMs: number,
  ): Promise<ResponseOf<"recordSteps">>;
  sendEvent(request: RequestOf<"sendEvent">): Promise<ResponseOf<"sendEvent">>;
  readonly bulk: BulkTaskOperations;
}

/** Leader-only operations on many tasks, selected by ID or filter. */
export interface BulkTaskOperations {
  preview(request: RequestOf<"previewTasks">): Promise<ResponseOf<"previewTasks">>;
  change(request: ChangeTasksRequest): Promise<ChangeTasksResponse>;
}

/** Served by any node. */
export interface TaskReads {
  /** Throws QueueError "not_found". Stops waiting when `signal` is aborted. */
  get(request: GetTaskRequest, signal: AbortSignal): Promise<Task>;
  list(request: ListTasksRequest): Promise<ListTasksResponse>;
  count(request: CountTasksRequest): Promise<CountTasksResponse>;
  deadLetterGroups(request: GroupDeadLettersRequest): Promise<GroupDeadLettersResponse>;
  /** Throws QueueError "not_found". */
  logs(request: ListTaskLogsRequest): Promise<ListTaskLogsResponse>;
  appendLog(request: RequestOf<"appendTaskLog">): Promise<ResponseOf<"appendTaskLog">>;
  /** Throws QueueError "not_found". */
  results(request: ListTaskResultsRequest): Promise<ListTaskResultsResponse>;
  /** Changes in log order, until `signal` is aborted or the node stops. */
  watch(request: WatchTasksRequest, signal: AbortSignal): AsyncIterable<WatchTasksResponse>;
}

/** Served by any node. */
export interface WorkflowReads {
  sync(request: RequestOf<"syncWorkflow">): Promise<ResponseOf<"syncWorkflow">>;
  knownChildren(request: RequestOf<"listKnownChildren">): Promise<ResponseOf<"listKnownChildren">>;
  steps(request: RequestOf<"listTaskSteps">): Promise<ResponseOf<"listTaskSteps">>;
}

export interface ClusterReads {
  cluster(request: GetClusterRequest): Promise<GetClusterResponse>;
  /** The mesh as this node sees it, now and at each change, until `signal` is aborted. */
  watchCluster(signal: AbortSignal): AsyncIterable<WatchClusterResponse>;
  /** Task statistics for the last hour. */
  statistics(request: GetStatisticsRequest): GetStatisticsResponse | Promise<GetStatisticsResponse>;
}

/** A node's reports about itself. */
export interface LocalNodeReads {
  /** Streams the node's state and events, now and on each change, until `signal` is aborted. */
  watch(request: WatchNodeRequest, signal: AbortSignal): AsyncIterable<WatchNodeResponse>;
  /** Throws QueueError "gone" for a compacted entry, and "not_found" for one past the end. */
  raftLog(request: RequestOf<"readRaftLog">): Promise<ResponseOf<"readRaftLog">>;
}

/** Leader-only operations. Only the leader knows every worker. */
export interface LeaderClusterOperations {
  workers(request: RequestOf<"listWorkers">): Promise<ListWorkersResponse>;
  attention(): Promise<ResponseOf<"getAttention">>;
  transfer(request: TransferLeadershipRequest): Promise<TransferLeadershipResponse>;
  drain(request: DrainWorkerRequest): Promise<Worker>;
  /** Checks that Redis, the assignment table and the log are consistent. */
  verify(signal: AbortSignal): Promise<VerifyResponse>;
}

/** Erases deleted tasks from disk. */
export interface Compaction {
  /** Leader-only. Covers every member and Redis. */
  compact(signal: AbortSignal): Promise<ResponseOf<"compact">>;
  compactNode(request: RequestOf<"compactNode">): Promise<ResponseOf<"compactNode">>;
}

/** Leader-only operations on access tokens. */
export interface TokenOperations {
  add(request: RequestOf<"addToken">): Promise<ResponseOf<"addToken">>;
  revoke(request: RequestOf<"revokeToken">): Promise<ResponseOf<"revokeToken">>;
  list(): Promise<ResponseOf<"listTokens">>;
  follow(request: RequestOf<"followTokens">): Promise<ResponseOf<"followTokens">>;
}

export type SubmitOne = UnaryMethod<RequestOf<"submitTask">, ResponseOf<"submitTask">>;
export type SubmitMany = UnaryMethod<SubmitTasksRequest, ResponseOf<"submitTasks">>;

/** Adds tracing to client submissions. */
export interface TracedSubmissions {
  submitOne(submit: SubmitOne): SubmitOne;
  submitMany(submit: SubmitMany): SubmitMany;
}

interface Submissions {
  readonly submitOne: SubmitOne;
  readonly submitMany: SubmitMany;
}

export function taskHandlers(
  leader: LeaderTaskOperations,
  reads: TaskReads,
  workflows: WorkflowReads,
  submissions: Submissions,
  tracing?: TracedSubmissions,
): Handlers<"tasks"> {
  const submitOne: SubmitOne = (request, context) => submissions.submitOne(request, context);
  const submitMany: SubmitMany = (request, context) => submissions.submitMany(request, context);
  return {
    submitTask: tracing?.submitOne(submitOne) ?? submitOne,
    submitTasks: tracing?.submitMany(submitMany) ?? submitMany,
    getTask: async (request, { signal }) => ({ task: await reads.get(request, signal) }),
    listTasks: (request) => reads.list(request),
    listTaskLogs: (request) => reads.logs(request),
    appendTaskLog: (request) => reads.appendLog(request),
    listTaskSteps: (request) => workflows.steps(request),
    syncWorkflow: (request) => workflows.sync(request),
    listKnownChildren: (request) => workflows.knownChildren(request),
    recordSteps: (request, context) => leader.recordSteps(request, timeLeftMs(context)),
    sendEvent: (request) => leader.sendEvent(request),
    listTaskResults: (request) => reads.results(request),
    whyTask: (request, { signal }) => leader.why(request, signal),
    cancelTask: async (request) => ({ task: await leader.cancel(request) }),
    retryTask: async (request) => ({ task: await leader.retry(request) }),
    editTask: async (request) => ({ task: await leader.edit(request) }),
    deleteTask: (request) => leader.delete(request).then(() => ({})),
    countTasks: (request) => reads.count(request),
    previewTasks: (request) => leader.bulk.preview(request),
    changeTasks: (request) => leader.bulk.change(request),
    watchTasks: (request, signal) => reads.watch(request, signal),
    groupDeadLetters: (request) => reads.deadLetterGroups(request),
    retryDeadLetters: (request) =>
      changeDeadLetters(TaskAction.RETRY, request, (page) => leader.bulk.change(page)),
    dropDeadLetters: (request) =>
      changeDeadLetters(TaskAction.DROP, request, (page) => leader.bulk.change(page)),
  };
}

export function clusterHandlers(
  leader: LeaderClusterOperations,
  reads: ClusterReads,
  self: LocalNodeReads,
  compaction: Compaction,
  tokens: TokenOperations,
): Handlers<"cluster"> {
  return {
    getCluster: (request) => reads.cluster(request),
    readRaftLog: (request) => self.raftLog(request),
    getStatistics: (request) => reads.statistics(request),
    listWorkers: (request) => leader.workers(request),
    getAttention: () => leader.attention(),
    drainWorker: async (request) => ({ worker: await leader.drain(request) }),
    transferLeadership: (request) => leader.transfer(request),
    verify: (_, { signal }) => leader.verify(signal),
    compact: (_, { signal }) => compaction.compact(signal),
    compactNode: (request) => compaction.compactNode(request),
    addToken: (request) => tokens.add(request),
    revokeToken: (request) => tokens.revoke(request),
    listTokens: () => tokens.list(),
    followTokens: (request) => tokens.follow(request),
    watchCluster: (_, signal) => reads.watchCluster(signal),
    watchNode: (request, signal) => self.watch(request, signal),
  };
}
