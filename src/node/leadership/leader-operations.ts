// The leader's handlers for client calls: submissions, cancellations, retries and cluster administration.
import { QueueError } from "../../contract/errors.js";
import type { GetAttentionResponse } from "../../gen/mesh/v1/attention.js";
import {
  type DrainWorkerRequest,
  type ListWorkersRequest,
  type ListWorkersResponse,
  type TransferLeadershipRequest,
  type TransferLeadershipResponse,
  type LogTime,
  type VerifyResponse,
  type Worker,
  NodeRole,
  WorkerState,
} from "../../gen/mesh/v1/cluster_service.js";
import { type LogTimeState, logTimeReasons } from "../../queue/log-time/log-clock.js";
import { nodeId, NodeStopped, ProposalRefused, TransferFailed } from "../../raft/index.js";
import type { LeaderClusterOperations, LeaderTaskOperations, TaskReads } from "../api/handlers.js";
import type { NodeContext } from "../context/node-context.js";
import type { WorkerView } from "../reads/worker-view.js";
import { Attention, type AttentionParts } from "./attention.js";
import { Audit } from "./audit.js";
import { BulkChanges } from "../../queue/leader/changes/bulk-changes.js";
import { FamilyChanges } from "../../queue/leader/changes/family-changes.js";
import { requireSameEvent } from "../../queue/leader/changes/repeated-events.js";
import { TaskChanges } from "../../queue/leader/changes/task-changes.js";
import { TaskExplainer } from "./task-explainer.js";
import { problemFrom } from "../../rpc/transport/status.js";

const RETRY_AFTER_MS = 1_000;

/** @param onAcknowledged called with the latency of each submit call */
export function leaderTaskOperations(
  node: NodeContext,
  reads: TaskReads,
  onAcknowledged: (durationMs: number) => void,
): LeaderTaskOperations {
  const { raft, leadership } = node;
  const { reader, operations: operationReader, appliedWatch } = node.redis;
  const commitIndex = (): number => raft.status().commit;
  const options = { leadership, commitIndex, reader, operationReader, appliedWatch };
  const changes = new TaskChanges({
    ...options,
    slackMs: () => raft.slackMs,
  });
  const family = new FamilyChanges({ ...options, changes });
  const explainer = new TaskExplainer(node, reads);
  const creditBytes = (sender: string | undefined): number | undefined =>
    leadership.leader?.flowControl.creditBytes(sender);
  return {
    submit: async (request, timeoutMs, rule) => {
      const startedAtMs = performance.now();
      const results = await leadership.requireLeader().submissions.submit(request, timeoutMs, rule);
      onAcknowledged(performance.now() - startedAtMs);
      return results;
    },
    creditBytes,
    cancel: (request) => (request.descendants === true ? family : changes).cancel(request),
    retry: (request) => {
      if (request.resolution !== undefined) return changes.resolve(request, request.resolution);
      if (request.failed === true) return family.retryFailed(request);
      const includesFamily = request.dependents === true && request.fromStep === undefined;
      return (includesFamily ? family : changes).retry(request);
    },
    edit: (request) => changes.edit(request),
    delete: (request) => changes.delete(request),
    why: (request, signal) => explainer.explain(request, signal),
    recordSteps: async (request, timeoutMs) => {
      const errors = await leadership.requireLeader().steps.record(request, timeoutMs);
      const rejected = errors.flatMap((error, position) =>
        error === undefined ? [] : { position, problem: problemFrom(error) },
      );
      return { rejected, creditBytes: creditBytes(request.sender) };
    },
    sendEvent: async (request) => {
      const response = await leadership.requireLeader().steps.sendEvent(request);
      if (!response.created) await requireSameEvent(options.reader, request);
      return response;
    },
    bulk: new BulkChanges({ ...options, changes, family }),
  };
}

export interface LeaderOperationsOptions
  extends NodeContext, Pick<AttentionParts, "depths" | "statistics"> {
  readonly workers: WorkerView;
}

export class LeaderOperations implements LeaderClusterOperations {
  readonly #options: LeaderOperationsOptions;
  readonly #audit: Audit;
  readonly #attentionByLeader = new WeakMap<object, Attention>();
  /** The leadership transfer in progress. */
  #transfer: Promise<TransferLeadershipResponse> | undefined;

  constructor(options: LeaderOperationsOptions) {
    this.#options = options;
    this.#audit = new Audit(options);
  }

  /**
   * Lists the members by ID, then the external workers, along with log time.
   * @throws QueueError "not_leader"
   */
  async workers({ history = false }: ListWorkersRequest): Promise<ListWorkersResponse> {
    const { leadership, workers, logTime } = this.#options;
    const coverage = await this.#attention().coverage(history);
    leadership.requireLeader();
    const allWorkers = [...workers.list(), ...workers.external()];
    return { workers: allWorkers, logTime: logTimeMessage(logTime.clock.state()), coverage };
  }

  /** @throws QueueError "not_leader", "redis_unavailable" */
  attention(): Promise<GetAttentionResponse> {
    return this.#attention().report();
  }

  #attention(): Attention {
    const leader = this.#options.leadership.requireLeader();
    const attention =
      this.#attentionByLeader.get(leader) ??
      new Attention({ ...this.#options, reader: this.#options.redis.reader }, leader);
    this.#attentionByLeader.set(leader, attention);
    return attention;
  }

  /**
   * Transfers leadership, and resolves once another node leads. The call is logged first, so that a late
   * duplicate cannot move leadership again. A repeated call returns the current leader.
   * @throws QueueError "not_leader", "no_leader", or an error from `transferRejection`
   */
  async transfer(request: TransferLeadershipRequest): Promise<TransferLeadershipResponse> {
    const { to, operation } = request;
    const { operations } = this.#options.leadership.requireLeader();
    const { softState } = this.#options.raft;
    const leader = Buffer.from(softState.leader ?? "");
    const { known, isFirst } = await operations.run(
      operation,
      { $case: "transfer", value: { to } },
      leader,
    );
    if (isFirst) this.#transfer = this.#transferLeadership(to);
    const transferResponse = await this.#transfer;
    if (transferResponse !== undefined) return transferResponse;
    const { leader: leaderId = "", term } = this.#options.raft.softState;
    if (to === "" ? leaderId !== String(Buffer.from(known.note)) : leaderId === to) {
      return { leaderId, term };
    }
    const message = "leadership was not transferred: send a new request";
    throw new QueueError("no_leader", message, { retryAfterMs: RETRY_AFTER_MS });
  }

  async #transferLeadership(to: string): Promise<TransferLeadershipResponse> {
    try {
      const leaderId = await this.#options.raft.transferLeadership(
        to === "" ? undefined : nodeId(to),
      );
      return { leaderId, term: this.#options.raft.softState.term };
    } catch (error) {
      if (error instanceof ProposalRefused) throw transferRejection(error.reason, to);
      if (!(error instanceof TransferFailed || error instanceof NodeStopped)) throw error;
      throw new QueueError("no_leader", error.message, { retryAfterMs: RETRY_AFTER_MS });
    } finally {
      this.#transfer = undefined;
    }
  }

  /**
   * Drains a worker. Resolves once the drain is committed, which is before it has finished.
   * @throws QueueError "not_leader", "not_found", "last_worker"
   */
  async drain({ id, operation }: DrainWorkerRequest): Promise<Worker> {
    const { leadership, workers } = this.#options;
    const leader = leadership.requireLeader();
    const find = (): Worker | undefined =>
      [...workers.list(), ...workers.external()].find((known) => known.id === id);
    const worker = find();
    const rejection = this.#drainRejection(id, worker, workers.list());
    if (rejection !== undefined) await leader.operations.reject(operation, rejection);
    else await leader.drain(operation, id, workers.startedAtMsOf(id));
    const drained = find() ?? worker;
    if (drained === undefined) throw workerNotFound(id);
    return drained;
  }

  #drainRejection(
    id: string,
    worker: Worker | undefined,
    nodes: readonly Worker[],
  ): QueueError | undefined {
    if (worker === undefined) return workerNotFound(id);
    if (worker.role === NodeRole.EXTERNAL) return undefined;
    if (this.#options.workers.hasCommittedDrain(id)) return undefined;
    if (nodes.some((other) => other.id !== id && other.state === WorkerState.ACTIVE))
      return undefined;
    return new QueueError(
      "last_worker",
      `no other node can take over the work of ${id}; start one first`,
    );
  }

  /**
   * Checks that Redis, the assignment table and the log are consistent.
   * @throws QueueError "not_leader", "overloaded", "redis_unavailable"
   */
  async verify(signal: AbortSignal): Promise<VerifyResponse> {
    this.#options.leadership.requireLeader();
    return this.#audit.run(signal);
  }
}

function workerNotFound(id: string): QueueError {
  return new QueueError("not_found", `there is no worker ${id}`, { field: "id" });
}

function logTimeMessage(state: LogTimeState | undefined): LogTime | undefined {
  if (state === undefined) return undefined;
  const { nowMs, aheadMs, rejectedJumpCount } = state;
  return { nowMs, aheadMs, refusedJumps: rejectedJumpCount, reasons: logTimeReasons(state) };
}

// Converts a rejected leadership transfer into an error for the caller.

/**
 * @param reason from the Raft core
 * @param to the target, or empty for any other voter
 */
function transferRejection(reason: string, to: string): QueueError {
  switch (reason) {
    case "not-leader":
      return new QueueError("not_leader", "this node is not the leader");
    case "already-transferring": {
      const message = "a leadership transfer is already in progress: try again";
      return new QueueError("no_leader", message, { retryAfterMs: RETRY_AFTER_MS });
    }
    case "already-leader":
      return invalidTarget(`${to} is already the leader: choose another voter`);
    case "not-a-voter":
      return invalidTarget(`${JSON.stringify(to)} is not a voter: choose one listed by GetCluster`);
    case "no-other-voter":
      return invalidTarget("there is no other voter that could lead");
    default:
      return invalidTarget(`cannot transfer leadership: ${reason}`);
  }
}

function invalidTarget(message: string): QueueError {
  return new QueueError("invalid_field", `to: ${message}`, { field: "to" });
}
