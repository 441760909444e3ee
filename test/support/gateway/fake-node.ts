// A fake node that serves the real gRPC services with scripted behaviour.
import {
  Metadata,
  Server,
  ServerCredentials,
  type ServerWritableStream,
  status,
  type UntypedServiceImplementation,
} from "@grpc/grpc-js";
import { MINIMUM_VERSION } from "../../../src/contract/input/mesh-versions.js";
import { OLDEST_INDEX_METADATA_KEY } from "../../../src/rpc/transport/status.js";
import {
  ClusterServiceService,
  type GetClusterRequest,
  type GetClusterResponse,
  type LogTime,
  NodeRole,
  type Worker,
  WorkerReachability,
  WorkerState,
} from "../../../src/gen/mesh/v1/cluster_service.js";
import type { Operation } from "../../../src/gen/mesh/v1/operation.js";
import {
  type GetStatisticsRequest,
  type GetStatisticsResponse,
  TaskSeries,
} from "../../../src/gen/mesh/v1/statistics.js";
import { type Task, TaskStatus } from "../../../src/gen/mesh/v1/task.js";
import {
  type Problem,
  type CancelTaskRequest,
  type GetTaskRequest,
  type ListTasksRequest,
  type RetryTaskRequest,
  type SubmitTaskRequest,
  type SubmitTaskResult,
  type SubmitTasksRequest,
  TaskServiceService,
  type WatchTasksRequest,
  WatchTasksResponse,
} from "../../../src/gen/mesh/v1/task_service.js";
import type { ListTaskLogsRequest } from "../../../src/gen/mesh/v1/task_log.js";
import { WhyTaskResponse } from "../../../src/gen/mesh/v1/task_why.js";
import {
  respond,
  type Callback,
  Rejection,
  streamed,
  throwRejection,
  unary,
} from "./fake-responses.js";
import { payloadText } from "../../../src/wire/payload.js";

/** An empty watch message. */
export const NO_CHANGE = WatchTasksResponse.decode(new Uint8Array());

/** How the node's handlers behave. */
export type Behaviour = "answer" | "not_leader" | "no_leader" | "hang" | "keep_and_hang";

export class FakeNode {
  readonly submissions: SubmitTasksRequest[] = [];
  readonly reads: GetTaskRequest[] = [];
  /** The operations that changed a task. */
  readonly changes: Operation[] = [];
  readonly lists: ListTasksRequest[] = [];
  readonly statistics: GetStatisticsRequest[] = [];
  readonly watches: ServerWritableStream<WatchTasksRequest, WatchTasksResponse>[] = [];
  /** Watches that start before this index are rejected. */
  oldestIndex = 0;
  /** The IDs of held reads whose caller disconnected. */
  readonly cancelledReads: string[] = [];
  /** If true, reads never return. */
  holdReads = false;
  behaviour: Behaviour = "answer";
  /** The leader known to this node. */
  leader: { readonly id: string; readonly address: string } = { id: "", address: "" };
  logTime: LogTime | undefined = {
    ...{ nowMs: 1_700_000_000_000, aheadMs: 2, refusedJumps: 1 },
    reasons: [],
  };
  members: readonly { readonly id: string; readonly address: string }[] = [];
  term = 1;
  version = MINIMUM_VERSION;
  clusterQueries = 0;
  /** Then a request for the counts gets no response. */
  isRedisFrozen = false;
  redisConnected = true;
  /** The WhyTask response for any known task. */
  why = WhyTaskResponse.decode(new Uint8Array());
  workerState = WorkerState.ACTIVE;
  /** Rejects the next cancel, retry, drain, transfer or list call. */
  nextRejection: Problem | undefined;
  rejectionOfType = new Map<string, Problem>();
  readonly #server = new Server();
  port = 0;

  /**
   * @param tasks shared by the nodes of a mesh, like their log
   * @param operations the task that resulted from each operation, also shared
   */
  constructor(
    readonly id: string,
    readonly tasks: Map<string, Task> = new Map(),
    readonly operations: Map<string, Task> = new Map(),
  ) {}

  get address(): string {
    return `127.0.0.1:${this.port}`;
  }

  async start(port = 0): Promise<void> {
    this.#server.addService(TaskServiceService, this.#taskService());
    this.#server.addService(ClusterServiceService, this.#clusterService());
    this.port = await new Promise<number>((resolve, reject) => {
      const credentials = ServerCredentials.createInsecure();
      this.#server.bindAsync(`127.0.0.1:${port}`, credentials, (error, boundPort) => {
        if (error === null) resolve(boundPort);
        else reject(error);
      });
    });
  }

  /** Simulates kill -9 by closing all connections and refusing new ones. */
  kill(): void {
    this.#server.forceShutdown();
  }

  #taskService(): UntypedServiceImplementation {
    const submitTasks = (request: SubmitTasksRequest) => {
      this.submissions.push(request);
      this.#assertLeader();
      if (this.behaviour === "hang") return undefined;
      const results = request.items.map((item) => this.#storeTask(item, request.resend));
      return this.behaviour === "keep_and_hang" ? undefined : { results };
    };
    return {
      submitTasks: unary(submitTasks),
      streamSubmissions: streamed(submitTasks),
      submitTask: unary(() => throwRejection("internal", 500)),
      getTask: (
        call: { request: GetTaskRequest; on(event: "cancelled", listener: () => void): void },
        callback: Callback,
      ) => {
        this.reads.push(call.request);
        if (this.holdReads) {
          call.on("cancelled", () => this.cancelledReads.push(call.request.id));
          return;
        }
        respond(callback, () => ({ task: this.#find(call.request.id) }));
      },
      streamTaskReads: streamed((request: GetTaskRequest) => {
        this.reads.push(request);
        return this.holdReads ? undefined : { task: this.#find(request.id) };
      }),
      listTasks: unary((request: ListTasksRequest) => {
        this.lists.push(request);
        this.#rejectOnce();
        return { tasks: [...this.tasks.values()], nextCursor: "next", searched: 1 };
      }),
      listTaskLogs: unary((request: ListTaskLogsRequest) => {
        this.#find(request.id);
        return { lines: [], nextCursor: "" };
      }),
      listTaskResults: unary(({ id }: { id: string }) => {
        this.#find(id);
        return { results: [], nextCursor: "", children: undefined };
      }),
      cancelTask: unary((request: CancelTaskRequest) =>
        this.#change(request, TaskStatus.CANCELLED),
      ),
      retryTask: unary((request: RetryTaskRequest) => this.#change(request, TaskStatus.PENDING)),
      whyTask: unary(({ id }: { id: string }) => {
        this.#assertLeader();
        this.#find(id);
        return this.why;
      }),
      watchTasks: (call: ServerWritableStream<WatchTasksRequest, WatchTasksResponse>) => {
        this.watches.push(call);
        const oldest = this.oldestIndex;
        const { fromIndex } = call.request;
        if (fromIndex !== undefined && fromIndex < oldest) {
          const metadata = new Metadata();
          metadata.set(OLDEST_INDEX_METADATA_KEY, String(oldest));
          const error = {
            code: status.OUT_OF_RANGE,
            details: "the changes are no longer retained",
            metadata,
          };
          call.emit("error", error);
          return;
        }
        const begin = { index: fromIndex ?? 1, position: call.request.fromPosition, changes: [] };
        call.write({ ...NO_CHANGE, ...begin });
      },
    };
  }

  #clusterService(): UntypedServiceImplementation {
    return {
      getCluster: unary(({ withoutCounts }: GetClusterRequest) =>
        this.isRedisFrozen && !withoutCounts
          ? new Promise<never>(() => undefined)
          : this.#cluster(),
      ),
      getStatistics: unary((request: GetStatisticsRequest) => {
        this.statistics.push(request);
        return statisticsOf(request);
      }),
      revokeToken: unary(() => ({ unconfirmed: [] })),
      listWorkers: unary(() => {
        this.#assertLeader();
        const workers = this.members.map(({ id, address }) => this.#worker(id, address));
        return { workers, logTime: this.logTime };
      }),
      transferLeadership: unary(({ to }: { to: string }) => {
        this.#rejectOnce();
        return { leaderId: to === "" ? "n2" : to, term: this.term + 1 };
      }),
      drainWorker: unary(({ id }: { id: string }) => {
        this.#rejectOnce();
        return { worker: { ...this.#worker(id, this.address), state: WorkerState.DRAINING } };
      }),
    };
  }

  #storeTask(item: SubmitTaskRequest, resend: boolean): SubmitTaskResult {
    const rejection = this.rejectionOfType.get(item.type);
    if (rejection !== undefined) return { outcome: { $case: "refused", value: rejection } };
    const existing = [...(item.idempotencyKey === "" ? [] : this.tasks.values())].find(
      (task) => task.idempotencyKey === item.idempotencyKey,
    );
    const previous = resend ? this.tasks.get(item.id) : undefined;
    if (!resend && this.tasks.has(item.id))
      throw new Error("a duplicate id was submitted without the resend flag");
    const task = existing ?? previous ?? taskOf(item);
    const created = existing === undefined && previous === undefined;
    this.tasks.set(task.id, task);
    return { outcome: { $case: "submitted", value: { task, created, index: this.tasks.size } } };
  }

  #change(
    { id, operation }: CancelTaskRequest | RetryTaskRequest,
    to: TaskStatus,
  ): { task: Task } | undefined {
    this.#assertLeader();
    this.#rejectOnce();
    const existing = this.operations.get(operation?.id ?? "");
    if (existing !== undefined) return { task: existing };
    const task = this.#find(id);
    if (task.status === to) throwRejection("already_ended", 409);
    const changed = { ...task, status: to };
    this.tasks.set(id, changed);
    if (operation !== undefined) this.operations.set(operation.id, changed);
    if (operation !== undefined) this.changes.push(operation);
    return this.behaviour === "keep_and_hang" ? undefined : { task: changed };
  }

  #find(id: string): Task {
    return this.tasks.get(id) ?? throwRejection("not_found", 404);
  }

  #rejectOnce(): void {
    const { nextRejection } = this;
    this.nextRejection = undefined;
    if (nextRejection !== undefined) throw new Rejection(nextRejection);
  }

  #assertLeader(): void {
    if (this.behaviour === "not_leader" || this.behaviour === "no_leader") {
      throwRejection(this.behaviour, 503);
    }
  }

  #cluster(): GetClusterResponse {
    const { members } = this;
    this.clusterQueries += 1;
    return {
      meshName: "test",
      meshId: "mesh-a",
      nodeId: this.id,
      term: this.term,
      leaderId: this.leader.id,
      leaderAddress: this.leader.address,
      lastIndex: 3,
      commitIndex: 3,
      appliedIndex: 3,
      redisAppliedIndex: 3,
      members: members.map((member) => ({
        ...member,
        role: member.id === this.leader.id ? NodeRole.LEADER : NodeRole.FOLLOWER,
        voter: true,
        matchIndex: 3,
        reachable: true,
      })),
      links: [],
      redis: { connected: this.redisConnected, error: this.redisConnected ? "" : "down" },
      contradictions: [],
      version: this.version,
      balancerPolicy: "least-loaded",
      counts: {
        scheduled: 0,
        pending: 2,
        running: 1,
        completed: 0,
        dead: 0,
        cancelled: 0,
        queues: [{ name: "default", pending: 2, paused: false }],
      },
    };
  }

  #worker(id: string, address: string): Worker {
    return {
      id,
      address,
      role: id === this.leader.id ? NodeRole.LEADER : NodeRole.FOLLOWER,
      state: this.workerState,
      concurrency: 20,
      running: 1,
      completed: 5,
      failed: 0,
      labels: ["gpu"],
      types: ["process"],
      lastSeenMs: 1_700_000_000_000,
      host: "test",
      pid: 7,
      version: "0.1.0",
      relativeServiceTime: 1,
      stalls: 2,
      longestStallMs: 1_200,
      heldTypes: [],
      handlerTrouble: "",
      certificateTrouble: "",
      blockingTypes: [],
      homeQueues: [],
      reachability: WorkerReachability.DIRECT,
      clockAheadMs: 3,
      attachedBy: "",
      queues: [],
    };
  }
}

/** Returns the pending task that the queue would create for the submission. */
export function taskOf(item: SubmitTaskRequest): Task {
  const nowMs = 1_700_000_000_000;
  return {
    id: item.id,
    type: item.type,
    data: item.data === "" ? "null" : payloadText(item.data),
    queue: item.queue === "" ? "default" : item.queue,
    priority: item.priority ?? 5,
    status: TaskStatus.PENDING,
    attempts: 0,
    maxAttempts: item.maxAttempts ?? 3,
    createdAtMs: nowMs,
    runAtMs: item.runAtMs ?? nowMs + (item.delayMs ?? 0),
    startedAtMs: undefined,
    finishedAtMs: undefined,
    workerId: "",
    fence: 0,
    result: undefined,
    error: undefined,
    progress: undefined,
    history: [],
    backoff: item.backoff,
    timeoutMs: item.timeoutMs ?? 0,
    requires: item.requires,
    ...{ schedule: "", parent: item.parent, metadata: item.metadata },
    idempotencyKey: item.idempotencyKey,
    deadlineAtMs: item.deadlineMs === undefined ? undefined : nowMs + item.deadlineMs,
    uniqueKey: item.uniqueKey,
    after: item.after,
    onDependencyFailure: item.onDependencyFailure,
    waitsFor: item.after,
  };
}

/** Returns two steps for one queue, the first with unknown values. */
function statisticsOf({ queue }: GetStatisticsRequest): GetStatisticsResponse {
  const emptySeries = TaskSeries.decode(new Uint8Array());
  const series = {
    ...emptySeries,
    pending: [NaN, 3],
    submitted: [NaN, 25],
    oldestWaitingMs: [NaN, 1_200],
  };
  return {
    stepMs: 10_000,
    fromMs: 1_700_000_000_000,
    all: { ...series, waitingMs: { p50: [NaN, 4], p95: [NaN, 90], p99: [NaN, 120] } },
    queues: [{ ...series, name: queue === "" ? "default" : queue }],
    types: [],
  };
}
