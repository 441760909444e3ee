// Test nodes for the gRPC layer. They run real servers on loopback, with a fake queue and leadership that the
// test controls.
import { WhyTaskResponse } from "../../../../src/gen/mesh/v1/task_why.js";
import { credentials, type ServiceError, type CallOptions, Metadata } from "@grpc/grpc-js";
import { onTestFinished } from "vitest";

import { NODE_CHANNEL_OPTIONS } from "../../../../src/rpc/transport/channel-options.js";
import { ClientPool } from "../../../../src/rpc/transport/client-pool.js";
import type { TransportLogger } from "../../../../src/rpc/transport/status.js";
import {
  Forwarder,
  type ForwarderOptions,
} from "../../../../src/node/api/forwarding/forwarding.js";
import type { UnaryStub } from "../../../../src/rpc/transport/unary-client.js";
import { HealthService } from "../../../../src/node/api/server/health-service.js";
import { createReflectionServices } from "../../../../src/node/api/server/reflection-service.js";
import { createGrpcServer, type GrpcServer } from "../../../../src/node/api/server/server.js";
import {
  type BulkTaskOperations,
  type ClusterReads,
  type LocalNodeReads,
  type LeaderClusterOperations,
  type LeaderTaskOperations,
  type Leadership,
  type LeadershipView,
  type TaskReads,
  type WorkflowReads,
  clusterHandlers,
  taskHandlers,
} from "../../../../src/node/api/handlers.js";
import { SubmissionForwarder } from "../../../../src/node/api/forwarding/submission-forwarder.js";
import { ClusterServiceClient } from "../../../../src/gen/mesh/v1/cluster_service.js";
import { ListTaskStepsResponse } from "../../../../src/gen/mesh/v1/steps.js";
import { SyncWorkflowResponse } from "../../../../src/gen/mesh/v1/workflow.js";
import { GetStatisticsResponse } from "../../../../src/gen/mesh/v1/statistics.js";
import { OnDependencyFailure, Task, TaskStatus } from "../../../../src/gen/mesh/v1/task.js";
import {
  type SubmitTaskRequest,
  type SubmitTaskResponse,
  type SubmitTaskResult,
  type SubmitTasksRequest,
  TaskServiceClient,
} from "../../../../src/gen/mesh/v1/task_service.js";
import { QueueError } from "../../../../src/contract/errors.js";
import { serveOperations } from "../../../../src/node/api/operations.js";
import { payloadText } from "../../../../src/wire/payload.js";

const NO_WORKFLOWS: WorkflowReads = {
  steps: () => Promise.resolve(ListTaskStepsResponse.decode(new Uint8Array())),
  sync: () => Promise.resolve(SyncWorkflowResponse.decode(new Uint8Array())),
  knownChildren: () => Promise.resolve({ children: [], nextCursor: "" }),
};

/** Registers a cleanup for the current test. Cleanups run in reverse order. */
export const afterTest = (cleanup: () => Promise<void> | void): void => onTestFinished(cleanup);

export class RecordingLog implements TransportLogger {
  readonly errors: { readonly fields: object; readonly message: string }[] = [];
  error(fields: object, message: string): void {
    this.errors.push({ fields, message });
  }
  warn(): void {
    /* Not recorded. */
  }
  debug(): void {
    /* Not recorded. */
  }
}

export class FakeLeadership implements LeadershipView {
  #current: Leadership = { kind: "unknown" };
  readonly #listeners = new Set<() => void>();

  leadership(): Leadership {
    return this.#current;
  }
  onChange(listener: () => void): () => void {
    this.#listeners.add(listener);
    return () => this.#listeners.delete(listener);
  }
  become(leadership: Leadership): void {
    this.#current = leadership;
    for (const listener of [...this.#listeners]) listener();
  }
  get listenerCount(): number {
    return this.#listeners.size;
  }
}

export function taskOf(overrides: Partial<Task> = {}): Task {
  return { ...Task.decode(new Uint8Array()), status: TaskStatus.PENDING, ...overrides };
}

/** Keeps tasks in memory. Tests override the methods that they need to control. */
export class FakeQueue implements LeaderTaskOperations, TaskReads, ClusterReads {
  readonly storedTasks = new Map<string, Task>();
  readonly submitCalls: SubmitTasksRequest[] = [];
  readonly calls: string[] = [];

  constructor(readonly leadership: LeadershipView) {}

  submit(request: SubmitTasksRequest): Promise<SubmitTaskResult[]> {
    this.submitCalls.push(request);
    if (this.leadership.leadership().kind !== "self") {
      return Promise.reject(new QueueError("not_leader", "this node is not the leader"));
    }
    return Promise.resolve(request.items.map((item) => this.storeTask(item)));
  }

  creditBytes: LeaderTaskOperations["creditBytes"] = () => undefined;

  storeTask(item: SubmitTaskRequest): SubmitTaskResult {
    if (item.type === "refused") {
      const value = { code: "unknown_type", message: "no node", field: "type", httpStatus: 422 };
      return { outcome: { $case: "refused", value: { ...value, retryAfterMs: 0, logTimeMs: 0 } } };
    }
    const created = !this.storedTasks.has(item.id);
    const task =
      this.storedTasks.get(item.id) ??
      taskOf({ id: item.id, type: item.type, data: payloadText(item.data) });
    this.storedTasks.set(item.id, task);
    return {
      outcome: { $case: "submitted", value: { task, created, index: this.storedTasks.size } },
    };
  }

  cancel: LeaderTaskOperations["cancel"] = ({ id }) => this.#recordCall("cancel", id);
  retry: LeaderTaskOperations["retry"] = ({ id }) => this.#recordCall("retry", id);
  edit: LeaderTaskOperations["edit"] = ({ id }) => this.#recordCall("edit", id);
  delete: LeaderTaskOperations["delete"] = ({ id }) =>
    this.#recordCall("delete", id).then(() => undefined);

  why: LeaderTaskOperations["why"] = ({ id }) => {
    this.calls.push(`why ${id}`);
    return Promise.resolve({ ...WhyTaskResponse.decode(new Uint8Array()), id });
  };

  readonly bulk: BulkTaskOperations = {
    change: ({ filter }) => this.#recordBulkCall("change", filter?.ids ?? []),
  };

  get: TaskReads["get"] = ({ id }) => {
    const task = this.storedTasks.get(id);
    return task === undefined
      ? Promise.reject(new QueueError("not_found", `no task ${id}`))
      : Promise.resolve(task);
  };
  list: TaskReads["list"] = () =>
    Promise.resolve({ tasks: [...this.storedTasks.values()], nextCursor: "", searched: 0 });
  count: TaskReads["count"] = () =>
    Promise.resolve({ count: this.storedTasks.size, waitingFor: [], nextCursor: "", searched: 0 });
  deadLetterGroups: TaskReads["deadLetterGroups"] = () =>
    Promise.resolve({ groups: [], nextCursor: "", searched: 0 });
  recordSteps: LeaderTaskOperations["recordSteps"] = () => Promise.resolve({ rejected: [] });
  sendEvent: LeaderTaskOperations["sendEvent"] = () => Promise.resolve({ created: true });
  results: TaskReads["results"] = () =>
    Promise.resolve({ results: [], nextCursor: "", children: undefined });
  logs: TaskReads["logs"] = () => Promise.resolve({ lines: [], nextCursor: "" });
  appendLog: TaskReads["appendLog"] = () => Promise.resolve({ count: 0 });
  watch: TaskReads["watch"] = async function* () {
    /* Yields nothing. */
  };
  watchCluster: ClusterReads["watchCluster"] = async function* () {
    /* Yields nothing. */
  };
  watchNode: LocalNodeReads["watch"] = async function* () {
    /* Yields nothing. */
  };
  statistics: ClusterReads["statistics"] = () => GetStatisticsResponse.decode(new Uint8Array());
  cluster: ClusterReads["cluster"] = () => Promise.reject(new Error("the fake has no cluster"));

  #recordBulkCall(call: string, ids: readonly string[]) {
    this.calls.push(`${call} dead ${ids.join(" ")}`);
    return Promise.resolve({ ids: [...ids], more: false, nextCursor: "" });
  }

  #recordCall(call: string, id: string): Promise<Task> {
    this.calls.push(`${call} ${id}`);
    return Promise.resolve(taskOf({ id }));
  }
}

export interface TestNode {
  readonly leadership: FakeLeadership;
  readonly queue: FakeQueue;
  readonly workers: LeaderClusterOperations;
  readonly log: RecordingLog;
  readonly health: HealthService;
  readonly server: GrpcServer;
  readonly address: string;
  readonly tasks: TaskServiceClient;
  readonly cluster: ClusterServiceClient;
}

export async function startNode(
  options: Pick<ForwarderOptions, "leaderWaitMs" | "now"> = {},
): Promise<TestNode> {
  const leadership = new FakeLeadership();
  const queue = new FakeQueue(leadership);
  const log = new RecordingLog();
  const clients = new ClientPool();
  const forwarder = new Forwarder({ leadership, clients, ...options });
  const workers: LeaderClusterOperations = {
    workers: () => Promise.resolve({ workers: [], logTime: undefined }),
    attention: () => Promise.resolve({ problems: [], queues: [], partial: false }),
    transfer: ({ to }) => Promise.resolve({ leaderId: to, term: 2 }),
    drain: ({ id }) => Promise.reject(new QueueError("not_found", `no worker ${id}`)),
    verify: () => Promise.reject(new Error("the fake does not support verify")),
  };
  const rejectCompaction = () => Promise.reject(new Error("the fake has no disk"));
  const rejectToken = () => Promise.reject(new Error("the fake has no tokens"));
  const parts = { forwarder, reads: queue, log };
  const health = new HealthService();
  const server = await createGrpcServer({
    host: "127.0.0.1",
    port: 0,
    services: [
      serveOperations(
        "tasks",
        taskHandlers(queue, queue, NO_WORKFLOWS, new SubmissionForwarder(queue, forwarder)),
        parts,
      ),
      serveOperations(
        "cluster",
        clusterHandlers(
          workers,
          queue,
          {
            watch: (known, signal) => queue.watchNode(known, signal),
            raftLog: () => Promise.reject(new Error("this node has no log")),
          },
          { compact: rejectCompaction, compactNode: rejectCompaction },
          { add: rejectToken, revoke: rejectToken, list: rejectToken, follow: rejectToken },
        ),
        parts,
      ),
      ...createReflectionServices(log),
    ],
    extensions: [(grpc) => health.addToServer(grpc)],
  });
  const tasks = new TaskServiceClient(
    server.address,
    credentials.createInsecure(),
    NODE_CHANNEL_OPTIONS,
  );
  const cluster = new ClusterServiceClient(
    server.address,
    credentials.createInsecure(),
    NODE_CHANNEL_OPTIONS,
  );
  afterTest(async () => {
    tasks.close();
    cluster.close();
    clients.close();
    await server.close(0);
  });
  return {
    leadership,
    queue,
    workers,
    log,
    health,
    server,
    address: server.address,
    tasks,
    cluster,
  };
}

/** Makes `node` follow `leader`, using the leader's address as its id. */
export function follow(node: TestNode, leader: TestNode): void {
  node.leadership.become({ kind: "other", id: leader.address, address: leader.address });
}

/** Calls a unary method and returns its response, or throws its error. */
export function call<Request, Response>(
  stub: UnaryStub<Request, Response>,
  request: Request,
  { metadata = new Metadata(), ...options }: Partial<CallOptions> & { metadata?: Metadata } = {},
): Promise<Response> {
  return new Promise((resolve, reject) => {
    stub(request, metadata, { deadline: Date.now() + 10_000, ...options }, (error, response) => {
      if (error === null) resolve(response);
      else reject(error);
    });
  });
}

export async function failureOf(promise: Promise<unknown>): Promise<ServiceError> {
  const outcome = await promise.then(
    () => undefined,
    (error: unknown) => error as ServiceError,
  );
  if (outcome === undefined) throw new Error("the call was expected to fail");
  return outcome;
}

export function submissionOf(overrides: Partial<SubmitTaskRequest> = {}): SubmitTaskRequest {
  return {
    type: "process",
    data: '"hi"',
    queue: "",
    priority: undefined,
    delayMs: undefined,
    runAtMs: undefined,
    maxAttempts: undefined,
    backoff: undefined,
    timeoutMs: undefined,
    requires: [],
    idempotencyKey: "",
    id: "",
    traceparent: "",
    deadlineMs: undefined,
    uniqueKey: "",
    after: [],
    onDependencyFailure: OnDependencyFailure.UNSPECIFIED,
    parent: "",
    metadata: {},
    ...overrides,
  };
}

export const submit = (
  node: TestNode,
  overrides: Partial<SubmitTaskRequest> = {},
  options: Partial<CallOptions> & { metadata?: Metadata } = {},
): Promise<SubmitTaskResponse> =>
  call(node.tasks.submitTask.bind(node.tasks), submissionOf(overrides), options);
