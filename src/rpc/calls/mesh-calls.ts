// What can be asked of the mesh: submissions that stay one task however often they are sent, reads, changes, and
// power over the cluster. Made once for everybody, or for each caller whose calls are handed on.
import { KEYS_SINCE, keysNotSupported } from "../../contract/input/concurrency-keys.js";
import type { PeerPool } from "../transport/client-pool.js";
import { stubOf } from "../transport/unary-client.js";
import { taskIds } from "../transport/task-ids.js";
import type {
  GetClusterResponse,
  ListWorkersResponse,
  TransferLeadershipResponse,
} from "../../gen/mesh/v1/cluster_service.js";
import type { Operation } from "../../gen/mesh/v1/operation.js";
import type { Task } from "../../gen/mesh/v1/task.js";
import type {
  GetTaskRequest,
  SubmitTaskRequest,
  SubmitTaskResponse,
} from "../../gen/mesh/v1/task_service.js";
import type { GivenUp, Submit } from "../../platform/tracing/send-spans.js";
import type { LeaderTracker } from "./leader-tracker.js";
import { CALL_TRY_MS, HEALTH_RETRY_MS, HEALTH_TRY_MS, WAIT_SLACK_MS } from "./fixed-bounds.js";
import { type CallLimits, MeshCaller } from "./mesh-caller.js";
import { checkingKeys, keyFieldOf } from "./key-support.js";
import { MeshRefusal } from "./mesh-refusal.js";
import { problemFrom } from "../transport/status.js";
import type { Peers } from "./peers.js";
import { present } from "./answers.js";
import { batchSender, SubmissionBatcher, type SubmissionTracing } from "./submission-batcher.js";
import type { RecentSubmissions } from "./recent-submissions.js";
import { eachBy, type SubmitAll, type SubmitOutcome } from "./submission-outcome.js";
import { type WatchRequest, type WatchStep, TaskWatch } from "./task-watch.js";
import type { RequestOf, ResponseOf, UnaryName } from "../../contract/operations.js";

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
    const send = checkingKeys(batchSender(this.#caller), () => this.#supportsKeys());
    const batcher = new SubmissionBatcher(spans?.calling(send) ?? send);
    const submit: Submit = (item, signal) => batcher.submit(item, signal);
    const traced = spans?.submitting(submit);
    this.#submit = recent.remembering(traced ?? submit);
    this.#submitAll = recent.rememberingAll(
      traced === undefined ? (items) => batcher.submitAll(items) : eachBy(traced),
    );
    this.#taskWatch = new TaskWatch(pool, peers, leaders);
  }

  /**
   * Calls a unary operation. Submissions use `submit`, which makes them safe to resend.
   * @throws MeshRefusal if the mesh rejects the call or does not respond in time
   */
  async call<Name extends Exclude<UnaryName, "submitTask" | "submitTasks">>(
    name: Name,
    request: RequestOf<Name>,
    limits?: CallLimits,
  ): Promise<ResponseOf<Name>> {
    const field = keyFieldOf(request);
    if (field !== undefined && !(await this.#supportsKeys(limits))) {
      throw new MeshRefusal(problemFrom(keysNotSupported(field)));
    }
    return this.#caller.invoke(name, request, limits);
  }

  async #supportsKeys(limits?: CallLimits): Promise<boolean> {
    const { leaders } = this.#parts;
    if (leaders.version >= KEYS_SINCE) return true;
    const cluster = await this.#caller.invoke("getCluster", { withoutCounts: true }, limits);
    leaders.learn(cluster);
    return cluster.version >= KEYS_SINCE;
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
      stub: stubOf("getTask"),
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

  /**
   * Changes of tasks from a place on, until `signal` is aborted; goes on at another node where one
   * goes away.
   */
  watch(request: WatchRequest, signal: AbortSignal): AsyncIterable<WatchStep> {
    return this.#taskWatch.follow(request, { signal, retryForMs: this.#parts.retryForMs });
  }

  /** The workers as the leader knows them, and log time. @throws MeshRefusal */
  workers(patience: Patience = "normal"): Promise<ListWorkersResponse> {
    return this.#caller.invoke("listWorkers", {}, this.#boundsOf(patience));
  }

  /** The mesh as its leader sees it. @throws MeshRefusal */
  async cluster(patience: Patience = "normal"): Promise<GetClusterResponse> {
    const cluster = await this.#caller.invoke(
      "getCluster",
      { withoutCounts: false },
      this.#boundsOf(patience),
    );
    this.#parts.leaders.learn(cluster);
    return cluster;
  }

  /** Learns from any node who belongs to the mesh. @throws MeshRefusal */
  async meet(limits: CallLimits = {}): Promise<void> {
    const cluster = await this.#caller.invoke(
      "getCluster",
      { withoutCounts: true },
      { target: "any", ...limits },
    );
    this.#parts.leaders.learn(cluster);
  }

  /** Hands the leadership over; resolves once another node leads. @throws MeshRefusal */
  async transfer(to: string, operation: Operation): Promise<TransferLeadershipResponse> {
    const response = await this.#caller.invoke("transferLeadership", { to, operation });
    void this.#parts.leaders.look();
    return response;
  }

  #boundsOf(patience: Patience): { readonly tryMs?: number; readonly retryForMs?: number } {
    return patience === "short"
      ? { tryMs: HEALTH_TRY_MS, retryForMs: Math.min(HEALTH_RETRY_MS, this.#parts.retryForMs) }
      : {};
  }
}
