// The calls that can be made to the mesh: idempotent submissions, reads, changes and cluster administration.
// There is one shared instance, or one for each caller whose calls are forwarded.
import { randomUUID } from "node:crypto";
import { stubOf } from "../transport/unary-client.js";
import type { OutageClock } from "../transport/outage-clock.js";
import { createTaskIdGenerator } from "../transport/task-ids.js";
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
import type { CallerSignal, Submit } from "../../platform/tracing/send-spans.js";
import { WeightedSemaphore } from "../../platform/collections/weighted-semaphore.js";
import { GatheredBatch, sendAtomic } from "./atomic-batch.js";
import { CallLine } from "./call-line.js";
import { FinishWatch } from "./finish-watch.js";
import {
  CALL_ATTEMPT_TIMEOUT_MS,
  CREDIT_WAIT_MS,
  HEALTH_RETRY_MS,
  HEALTH_ATTEMPT_TIMEOUT_MS,
  MAX_LONG_POLLS,
  MAX_READS_IN_FLIGHT,
  MAX_SCANS_IN_FLIGHT,
  MAX_WRITES_IN_FLIGHT,
  WAIT_SLACK_MS,
} from "./fixed-limits.js";
import { type CallLimits, MeshCaller } from "./mesh-caller.js";
import { MINIMUM_VERSION } from "../../contract/input/mesh-versions.js";
import { unavailable } from "./mesh-rejection.js";
import { readNodeLog } from "./node-log.js";
import { requirePresent } from "./responses.js";
import { batchSender, SubmissionBatcher, type SubmissionTracing } from "./submission-batcher.js";
import { needsRedis } from "./submission-lanes.js";
import type { RecentSubmissions } from "./recent-submissions.js";
import { submitIndividually, type SubmitAll, type SubmitOutcome } from "./submission-outcome.js";
import { type WatchRequest, type WatchStep, type WatchDeps, watchTasks } from "./task-watch.js";
import {
  type RequestOf,
  type ResponseOf,
  type RpcRow,
  RPCS,
  type UnaryName,
} from "../../contract/operations.js";

const MAX_SMALL_DATA_LENGTH = 16_384;
const OUTAGE_CHECK_MS = 100;

/** "short" is for health checks, which report a missing leader instead of waiting for one. */
export type TimeoutProfile = "normal" | "short";

/** State shared by all callers. */
export interface MeshCallsDeps extends WatchDeps {
  readonly recent: RecentSubmissions;
  /** Set if submissions are traced. */
  readonly spans?: SubmissionTracing | undefined;
}

/** A submission path with its own batcher. The leader sees it as a separate sender. */
interface Lane {
  readonly submit: Submit;
  readonly submitAll: SubmitAll;
  readonly waitForCapacity: () => Promise<void>;
}

export class MeshCalls {
  readonly #deps: MeshCallsDeps;
  readonly #caller: MeshCaller;
  readonly #newId = createTaskIdGenerator();
  /** The leader serves senders round-robin, so large tasks and batches cannot delay small writes. */
  readonly #interactive: Lane;
  readonly #large: Lane;
  readonly #bulk: Lane;
  /** Admits large batches one at a time, as the leader accepts the earlier ones. */
  readonly #bulkAdmission = new WeightedSemaphore(1);
  readonly #atomicSender = randomUUID();
  readonly #lines = new Map<UnaryName, CallLine>();
  readonly #finishWatch: FinishWatch;
  #longPolls = 0;

  constructor(deps: MeshCallsDeps) {
    const { pool, peers, leaders, retryForMs } = deps;
    this.#deps = deps;
    this.#caller = new MeshCaller(pool, peers, leaders, retryForMs);
    this.#finishWatch = new FinishWatch(deps);
    this.#interactive = this.#openLane(Math.max(CREDIT_WAIT_MS, retryForMs));
    this.#large = this.#openLane(Math.max(CREDIT_WAIT_MS, retryForMs));
    this.#bulk = this.#openLane(Infinity);
  }

  /** Reports whether the mesh is waiting for Redis. */
  get outage(): OutageClock {
    return this.#caller.outage;
  }

  #openLane(maxWaitMs: number): Lane {
    const { recent, spans } = this.#deps;
    const send = batchSender(this.#caller);
    const batcher = new SubmissionBatcher(spans?.wrapSend(send) ?? send, {
      maxWaitMs,
      outage: this.outage,
    });
    const submit: Submit = (item, signal) => batcher.submit(item, signal);
    const traced = spans?.wrapSubmit(submit);
    const submitAll = recent.wrapSubmitAll(
      traced === undefined
        ? (items) => batcher.add(items)
        : (items) => {
            const caller = {
              aborted: false,
              reason: undefined,
              listNeedsRedis: items.some(needsRedis),
            };
            return submitIndividually((item) => traced(item, caller))(items);
          },
    );
    return {
      submit: recent.wrapSubmit(traced ?? submit),
      submitAll: (items) => submitAll(items.map((item) => this.#withId(item))),
      waitForCapacity: () => batcher.waitForCapacity(),
    };
  }

  /**
   * Calls a unary operation in its turn. Submissions use `submit`, which makes them safe to resend.
   * @param request or a function that builds it when its turn has come, if it can expire
   * @throws MeshRejection if the mesh rejects the call or does not respond in time
   */
  call<Name extends Exclude<UnaryName, "submitTask" | "submitTasks">>(
    name: Name,
    request: RequestOf<Name> | (() => RequestOf<Name>),
    limits?: CallLimits,
  ): Promise<ResponseOf<Name>> {
    const build =
      typeof request === "function" ? (request as () => RequestOf<Name>) : () => request;
    return this.#lineOf(name).run(limits, () => this.#caller.invoke(name, build(), limits));
  }

  /** Each operation has a line of its own, so that one that waits for Redis delays no other. */
  #lineOf(name: UnaryName): CallLine {
    return this.#lines.getOrInsertComputed(name, () => {
      const { right, scans }: RpcRow = RPCS[name];
      const maxReads = scans === true ? MAX_SCANS_IN_FLIGHT : MAX_READS_IN_FLIGHT;
      const maxInFlight = right === "read" ? maxReads : MAX_WRITES_IN_FLIGHT;
      return new CallLine(maxInFlight, this.#caller.outageFor(name), this.#deps.retryForMs);
    });
  }

  /** Like a wait for a result, it holds no slot. @throws MeshRejection */
  readStreams(
    request: RequestOf<"readStreams">,
    signal: AbortSignal,
  ): Promise<ResponseOf<"readStreams">> {
    const tryMs = request.waitMs + WAIT_SLACK_MS;
    return this.#caller.invoke("readStreams", request, { signal, tryMs });
  }

  /** Reads the log of the node that the request names. */
  raftLog(request: RequestOf<"readRaftLog">): Promise<ResponseOf<"readRaftLog">> {
    return readNodeLog(this.#deps, request, () =>
      this.#caller.invoke("getCluster", { withoutCounts: true }),
    );
  }

  /**
   * Submits one task, batched with concurrent submissions. Resends never create a duplicate.
   * @param signal withdraws the task if it is still waiting to be sent
   * @throws MeshRejection with the item's own error, "overloaded", "no_leader" or "outcome_unknown"
   */
  submit(item: SubmitTaskRequest, signal?: CallerSignal): Promise<SubmitTaskResponse> {
    return this.#interactive.submit(this.#withId(item), signal);
  }

  /** Like `submit`, but in no order with other calls, so that small tasks need not wait for large ones. */
  submitUnordered(item: SubmitTaskRequest): Promise<SubmitTaskResponse> {
    const lane = item.data.length > MAX_SMALL_DATA_LENGTH ? this.#large : this.#interactive;
    return lane.submit(this.#withId(item));
  }

  /** Submits a few tasks and returns an outcome for each. */
  submitAll(items: readonly SubmitTaskRequest[]): Promise<readonly SubmitOutcome[]> {
    return this.#interactive.submitAll(items);
  }

  /**
   * Submits a large batch. `read` is called only once the mesh has capacity for it, so a batch that
   * waits or is rejected is never parsed.
   * @throws MeshRejection "overloaded" if it waits too long; whatever `read` throws
   */
  async submitBulk(
    read: () => Promise<readonly SubmitTaskRequest[]>,
  ): Promise<readonly SubmitOutcome[]> {
    await this.#admitBulk();
    let outcomes: Promise<readonly SubmitOutcome[]>;
    try {
      outcomes = this.#bulk.submitAll(await read());
    } finally {
      this.#endBulkTurn(this.#bulk.waitForCapacity());
    }
    return outcomes;
  }

  async #admitBulk(): Promise<void> {
    if (await this.outage.acquire(this.#bulkAdmission, CREDIT_WAIT_MS)) return;
    const message = `not accepted: waited ${CREDIT_WAIT_MS} ms for the overloaded mesh`;
    throw unavailable("overloaded", message);
  }

  /** A batch that waits for Redis gives up its turn early, because the next one may need no Redis. */
  #endBulkTurn(done: Promise<unknown>): void {
    let timer: NodeJS.Timeout | undefined;
    const outage = new Promise<void>((resolve) => {
      timer = setInterval(() => this.outage.isWaiting && resolve(), OUTAGE_CHECK_MS);
    });
    void Promise.race([done.catch(() => undefined), outage]).then(() => {
      clearInterval(timer);
      this.#bulkAdmission.release(1);
    });
  }

  /** A new task ID, for an item that later items of an atomic batch depend on. */
  newId(): string {
    return this.#newId();
  }

  /**
   * Stores all of the tasks or none. Resends never create a duplicate.
   * @throws MeshRejection, which names the item if one was rejected
   */
  async submitAtomic(
    tasks: readonly SubmitTaskRequest[],
    limits: CallLimits = {},
  ): Promise<SubmitTaskResponse[]> {
    const { recent, spans } = this.#deps;
    const sender = { caller: this.#caller, sender: this.#atomicSender };
    const batch = new GatheredBatch(tasks.length, (items) =>
      this.#lineOf("submitTasks").run(limits, () => sendAtomic(sender, items, limits)),
    );
    const responses = tasks.map((task, position) => {
      const add: Submit = (item) => batch.add(position, item);
      return recent.wrapSubmit(spans?.wrapSubmit(add) ?? add)(this.#withId(task));
    });
    return Promise.all(responses);
  }

  /**
   * Like `submitAtomic`, for a large batch. It takes turns with those of `submitBulk`, and `read` is called only
   * when its turn has come.
   */
  async submitAtomicBulk(
    read: () => Promise<readonly SubmitTaskRequest[]>,
  ): Promise<SubmitTaskResponse[]> {
    await this.#admitBulk();
    const responses = (async () => this.submitAtomic(await read()))();
    this.#endBulkTurn(responses);
    return responses;
  }

  /** @throws MeshRejection */
  recordSteps(request: RequestOf<"recordSteps">): Promise<ResponseOf<"recordSteps">> {
    return this.#caller.invoke("recordSteps", request, {
      stream: (peer) => peer.steps,
      requestBytes: request.steps.reduce((sum, { value }) => sum + Buffer.byteLength(value), 0),
    });
  }

  #withId(item: SubmitTaskRequest): SubmitTaskRequest {
    return { ...item, id: item.id || this.#newId() };
  }

  /**
   * Reads a task. Tasks submitted through this gateway have read-your-writes consistency.
   * @throws MeshRejection, or the reason of the signal
   */
  async get(request: GetTaskRequest, limits: CallLimits): Promise<Task> {
    if (request.waitMs === 0)
      return this.#lineOf("getTask").run(limits, () => this.#read(request, limits));
    if (this.#longPolls >= MAX_LONG_POLLS) {
      const read = (index: number): Promise<Task> =>
        this.get({ ...request, waitMs: 0, minIndex: Math.max(request.minIndex, index) }, limits);
      return this.#finishWatch.wait(request, read, limits.signal);
    }
    this.#longPolls += 1;
    try {
      return await this.#read(request, limits);
    } finally {
      this.#longPolls -= 1;
    }
  }

  async #read(
    request: GetTaskRequest,
    { signal, retryForMs = this.#deps.retryForMs }: CallLimits,
  ): Promise<Task> {
    const deadlineMs = performance.now() + request.waitMs;
    const { task } = await this.#caller.call({
      // Only a unary call can be cancelled at the node.
      stub: request.waitMs > 0 ? stubOf("getTask") : this.#caller.cheapestStub("getTask"),
      request: () => ({
        ...request,
        minIndex: Math.max(request.minIndex, this.#deps.recent.indexOf(request.id)),
        waitMs: request.waitMs && Math.max(0, Math.ceil(deadlineMs - performance.now())),
      }),
      target: request.linearizable ? "leader" : "any",
      repeat: "none",
      tryMs: request.waitMs + (request.waitMs === 0 ? CALL_ATTEMPT_TIMEOUT_MS : WAIT_SLACK_MS),
      retryForMs: request.waitMs + retryForMs,
      signal,
    });
    return requirePresent(task);
  }

  /**
   * Streams task changes from a position until `signal` is aborted. Resumes at another node if one becomes
   * unavailable.
   */
  watch(request: WatchRequest, signal: AbortSignal): AsyncIterable<WatchStep> {
    return watchTasks(this.#deps, request, signal);
  }

  /**
   * Returns the leader's view of the workers, and the log time.
   * @throws MeshRejection
   */
  workers(profile: TimeoutProfile = "normal"): Promise<ListWorkersResponse> {
    return this.#caller.invoke("listWorkers", {}, this.#limitsOf(profile));
  }

  /**
   * Returns the leader's view of the mesh.
   * @throws MeshRejection
   */
  async cluster(
    profile: TimeoutProfile = "normal",
    { withoutCounts = false } = {},
  ): Promise<GetClusterResponse> {
    const cluster = await this.#caller.invoke(
      "getCluster",
      { withoutCounts },
      this.#limitsOf(profile),
    );
    this.#deps.leaders.learn(cluster);
    return cluster;
  }

  /**
   * Fetches the membership from any node.
   * @throws MeshRejection, which is "not_upgraded" if the mesh is too old
   */
  async fetchMembers(limits: CallLimits = {}): Promise<void> {
    const cluster = await this.#caller.invoke(
      "getCluster",
      { withoutCounts: true },
      { target: "any", ...limits },
    );
    this.#deps.leaders.learn(cluster);
    // Without a leader, a node may not have applied its log yet.
    if (cluster.leaderAddress !== "" && cluster.version < MINIMUM_VERSION)
      await this.#caller.waitForMinimumVersion(limits);
  }

  /**
   * Transfers leadership. Resolves once another node is leader.
   * @throws MeshRejection
   */
  async transfer(to: string, operation: Operation): Promise<TransferLeadershipResponse> {
    const response = await this.#caller.invoke("transferLeadership", { to, operation });
    void this.#deps.leaders.lookUp();
    return response;
  }

  #limitsOf(profile: TimeoutProfile): { readonly tryMs?: number; readonly retryForMs?: number } {
    return profile === "short"
      ? {
          tryMs: HEALTH_ATTEMPT_TIMEOUT_MS,
          retryForMs: Math.min(HEALTH_RETRY_MS, this.#deps.retryForMs),
        }
      : {};
  }
}
