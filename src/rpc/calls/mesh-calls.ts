// What can be asked of the mesh: submissions that stay one task however often they are sent, reads, changes, and
// power over the cluster. Made once for everybody, or for each caller whose calls are handed on.
import type { PeerPool } from "../transport/client-pool.js";
import type { PeerStub } from "../transport/unary-client.js";
import { taskIds } from "../transport/task-ids.js";
import type {
  GetClusterResponse,
  ListWorkersResponse,
  TransferLeadershipResponse,
  VerifyResponse,
  Worker,
} from "../../gen/mesh/v1/cluster_service.js";
import type { Operation } from "../../gen/mesh/v1/operation.js";
import type { GetStatisticsRequest, GetStatisticsResponse } from "../../gen/mesh/v1/statistics.js";
import type { Task } from "../../gen/mesh/v1/task.js";
import type {
  GetTaskRequest,
  SubmitTaskRequest,
  SubmitTaskResponse,
} from "../../gen/mesh/v1/task_service.js";
import type { ListTaskLogsRequest, ListTaskLogsResponse } from "../../gen/mesh/v1/task_log.js";
import type { WhyTaskResponse } from "../../gen/mesh/v1/task_why.js";
import type { GivenUp, Submit } from "../../platform/tracing/send-spans.js";
import type { LeaderTracker } from "./leader-tracker.js";
import {
  CALL_TRY_MS,
  CHANGE_TRY_MS,
  HEALTH_RETRY_MS,
  HEALTH_TRY_MS,
  VERIFY_TRY_MS,
  WAIT_SLACK_MS,
} from "./fixed-bounds.js";
import { type CallLimits, MeshCaller } from "./mesh-caller.js";
import type { Peers } from "./peers.js";
import { present } from "./answers.js";
import { batchSender } from "./batch-sender.js";
import { BulkCalls } from "./bulk-calls.js";
import { DeadLetterCalls } from "./dead-letter-calls.js";
import { QueueCalls } from "./queue-calls.js";
import { ScheduleCalls } from "./schedule-calls.js";
import type { RecentSubmissions } from "./recent-submissions.js";
import { SubmissionBatcher, type SubmissionTracing } from "./submission-batcher.js";
import { eachBy, type SubmitAll, type SubmitOutcome } from "./submit-all.js";
import { type WatchRequest, type WatchStep, TaskWatch } from "./task-watch.js";

/** "short" is for health checks, which tell of a missing leader rather than wait for one. */
export type Patience = "normal" | "short";

/** What the calls of all callers share. */
export interface MeshParts {
  readonly pool: PeerPool;
  readonly peers: Peers;
  readonly leaders: LeaderTracker;
  readonly recent: RecentSubmissions;
  /** How long a call looks for a node that can answer it. */
  readonly retryForMs: number;
  /** Where submissions are traced. */
  readonly spans?: SubmissionTracing | undefined;
}

export class MeshCalls {
  readonly schedules: ScheduleCalls;
  readonly queues: QueueCalls;
  readonly deadLetters: DeadLetterCalls;
  readonly bulk: BulkCalls;
  readonly #parts: MeshParts;
  readonly #caller: MeshCaller;
  readonly #taskWatch: TaskWatch;
  readonly #newId = taskIds();
  readonly #submit: Submit;
  readonly #submitAll: SubmitAll;

  constructor(parts: MeshParts) {
    const { pool, peers, leaders, recent, retryForMs, spans } = parts;
    this.#parts = parts;
    this.#caller = new MeshCaller(pool, peers, leaders, retryForMs);
    const send = batchSender(this.#caller);
    const batcher = new SubmissionBatcher(spans?.calling(send) ?? send);
    const submit: Submit = (item, signal) => batcher.submit(item, signal);
    const traced = spans?.submitting(submit);
    this.#submit = recent.remembering(traced ?? submit);
    this.#submitAll = recent.rememberingAll(
      traced === undefined ? (items) => batcher.submitAll(items) : eachBy(traced),
    );
    this.schedules = new ScheduleCalls(this.#caller);
    this.queues = new QueueCalls(this.#caller);
    this.deadLetters = new DeadLetterCalls(this.#caller);
    this.bulk = new BulkCalls(this.#caller);
    this.#taskWatch = new TaskWatch(pool, peers, leaders);
  }

  /**
   * Submits one task, together with what others submit meanwhile; whatever is sent again is the same task.
   * @param signal keeps it from being sent where it still waits for a call
   * @throws MeshRefusal with the item's own refusal, "overloaded", "no_leader" or "outcome_unknown"
   */
  submit(item: SubmitTaskRequest, signal?: GivenUp): Promise<SubmitTaskResponse> {
    return this.#submit(this.#named(item), signal);
  }

  /** The same for many, each with an outcome of its own. */
  submitAll(items: readonly SubmitTaskRequest[]): Promise<readonly SubmitOutcome[]> {
    return this.#submitAll(items.map((item) => this.#named(item)));
  }

  #named(item: SubmitTaskRequest): SubmitTaskRequest {
    return { ...item, id: item.id || this.#newId() };
  }

  /**
   * A task; one that this gateway submitted is shown at least as it was then.
   * @throws MeshRefusal, and the reason of `signal`
   */
  async get(
    request: GetTaskRequest,
    signal: AbortSignal,
    retryForMs = this.#parts.retryForMs,
  ): Promise<Task> {
    const endsAtMs = performance.now() + request.waitMs;
    const { task } = await this.#caller.call({
      stub: (peer) => peer.tasks.getTask.bind(peer.tasks),
      request: () => ({
        ...request,
        minIndex: Math.max(request.minIndex, this.#parts.recent.indexOf(request.id)),
        waitMs: request.waitMs && Math.max(0, Math.ceil(endsAtMs - performance.now())),
      }),
      target: request.linearizable ? "leader" : "any",
      repeat: "none",
      tryMs: request.waitMs + (request.waitMs === 0 ? CALL_TRY_MS : WAIT_SLACK_MS),
      retryForMs: request.waitMs + retryForMs,
      signal,
    });
    return present(task);
  }

  /** A page of what the handler of a task wrote. @throws MeshRefusal */
  logs(request: ListTaskLogsRequest): Promise<ListTaskLogsResponse> {
    return this.#caller.call({
      stub: (peer) => peer.tasks.listTaskLogs.bind(peer.tasks),
      request: () => request,
      target: "any",
      repeat: "none",
    });
  }

  /** @throws MeshRefusal "not_found", "already_ended" and others */
  cancel(id: string, operation: Operation, limits: CallLimits = {}): Promise<Task> {
    const request = { id, operation };
    return this.#change((peer) => peer.tasks.cancelTask.bind(peer.tasks), request, limits);
  }

  /** @throws MeshRefusal "not_found", "not_retryable" and others */
  retry(id: string, operation: Operation, limits: CallLimits = {}): Promise<Task> {
    const request = { id, operation };
    return this.#change((peer) => peer.tasks.retryTask.bind(peer.tasks), request, limits);
  }

  /** Why a task stands where it does; the leader answers. @throws MeshRefusal */
  why(id: string): Promise<WhyTaskResponse> {
    return this.#caller.call({
      stub: (peer) => peer.tasks.whyTask.bind(peer.tasks),
      request: () => ({ id }),
      repeat: "none",
      tryMs: CALL_TRY_MS + WAIT_SLACK_MS,
    });
  }

  /**
   * Changes of tasks from a place on, until `signal` is aborted; goes on at another node where one
   * goes away.
   */
  watch(request: WatchRequest, signal: AbortSignal): AsyncIterable<WatchStep> {
    return this.#taskWatch.follow(request, { signal, retryForMs: this.#parts.retryForMs });
  }

  /** The workers as the leader knows them, and log time. @throws MeshRefusal */
  workers(patience: Patience = "normal"): Promise<ListWorkersResponse> {
    return this.#caller.call({
      stub: (peer) => peer.cluster.listWorkers.bind(peer.cluster),
      request: () => ({}),
      repeat: "none",
      ...this.#boundsOf(patience),
    });
  }

  /** The mesh as its leader sees it. @throws MeshRefusal */
  async cluster(patience: Patience = "normal"): Promise<GetClusterResponse> {
    const cluster = await this.#caller.call({
      stub: (peer) => peer.cluster.getCluster.bind(peer.cluster),
      request: () => ({ withoutCounts: false }),
      repeat: "none",
      ...this.#boundsOf(patience),
    });
    this.#parts.leaders.learn(cluster);
    return cluster;
  }

  /** Learns from any node who belongs to the mesh. @throws MeshRefusal */
  async meet(limits: CallLimits = {}): Promise<void> {
    const cluster = await this.#caller.call({
      stub: (peer) => peer.cluster.getCluster.bind(peer.cluster),
      request: () => ({ withoutCounts: true }),
      target: "any",
      repeat: "none",
      ...limits,
    });
    this.#parts.leaders.learn(cluster);
  }

  /** How tasks fared over the last hour, as the leader has followed it. @throws MeshRefusal */
  statistics(request: GetStatisticsRequest): Promise<GetStatisticsResponse> {
    return this.#caller.call({
      stub: (peer) => peer.cluster.getStatistics.bind(peer.cluster),
      request: () => request,
      repeat: "none",
    });
  }

  /** Hands the leadership over; resolves once another node leads. @throws MeshRefusal */
  async transfer(to: string, operation: Operation): Promise<TransferLeadershipResponse> {
    const response = await this.#caller.change({
      stub: (peer) => peer.cluster.transferLeadership.bind(peer.cluster),
      request: { to, operation },
      tryMs: CHANGE_TRY_MS,
    });
    void this.#parts.leaders.look();
    return response;
  }

  /**
   * Decides that a node is to leave; resolves before it has left.
   * @throws MeshRefusal "not_found", "last_worker" and others
   */
  async drain(workerId: string, operation: Operation): Promise<Worker> {
    const { worker } = await this.#caller.change({
      stub: (peer) => peer.cluster.drainWorker.bind(peer.cluster),
      request: { id: workerId, operation },
    });
    return present(worker);
  }

  /** Runs an audit, which reads every task and may take minutes. @throws MeshRefusal */
  verify(signal: AbortSignal): Promise<VerifyResponse> {
    return this.#caller.call({
      stub: (peer) => peer.cluster.verify.bind(peer.cluster),
      request: () => ({}),
      repeat: "none",
      tryMs: VERIFY_TRY_MS,
      signal,
    });
  }

  async #change<Request extends { readonly operation?: Operation | undefined }>(
    stub: PeerStub<Request, { readonly task?: Task | undefined }>,
    request: Request,
    limits: CallLimits,
  ): Promise<Task> {
    const { task } = await this.#caller.change({ stub, request, tryMs: CHANGE_TRY_MS, ...limits });
    return present(task);
  }

  #boundsOf(patience: Patience): { readonly tryMs?: number; readonly retryForMs?: number } {
    return patience === "short"
      ? { tryMs: HEALTH_TRY_MS, retryForMs: Math.min(HEALTH_RETRY_MS, this.#parts.retryForMs) }
      : {};
  }
}
