// The gRPC server of a node: every service that it offers to clients, peers and workers.
import type { UnaryName, RequestOf, ResponseOf } from "../../contract/operations.js";
import type { WorkerAgent } from "../../worker/agent/worker-agent.js";
import type { CallGateOptions } from "../api/server/call-gate.js";
import { createGrpcServer, type GrpcServer } from "../api/server/server.js";
import {
  type CallingNode,
  withReceiverCheck,
  type Receiver,
  type ServiceBinding,
} from "../../rpc/transport/caller-identity.js";
import { ClientPool } from "../../rpc/transport/client-pool.js";
import { chaosHandlers } from "../api/chaos-service.js";
import { workingLeadership } from "../api/forwarding/detour.js";
import { detachedContext, Forwarder } from "../api/forwarding/forwarding.js";
import type { HealthService } from "../api/server/health-service.js";
import { LinkControl } from "../../rpc/links/link-control.js";
import { createLivenessService } from "../api/peers/liveness-service.js";
import { createMembershipService, type LeaderAdmissions } from "../api/peers/membership-service.js";
import { createRaftService } from "../api/peers/raft-service.js";
import { createReflectionServices } from "../api/server/reflection-service.js";
import { SubmissionForwarder } from "../api/forwarding/submission-forwarder.js";
import {
  type Compaction,
  type LocalNodeReads,
  clusterHandlers,
  type Handlers,
  taskHandlers,
  type WorkflowReads,
  type LeaderTaskOperations,
} from "../api/handlers.js";
import {
  createExternalWorkerService,
  type ExternalWorkerBackend,
} from "../api/workers/external-worker-service.js";
import { createWorkerAttachService } from "../api/workers/worker-attach-service.js";
import type { ProbeRequest, ProbeResponse } from "../../gen/mesh/v1/liveness_service.js";
import { MembershipServiceService } from "../../gen/mesh/v1/membership_service.js";
import { RaftServiceService } from "../../gen/raft/v1/raft.js";
import { nodeId } from "../../raft/index.js";
import { LeaderOperations, leaderTaskOperations } from "../leadership/leader-operations.js";
import { limitHandlers } from "../leadership/leader-limits.js";
import { queueHandlers } from "../leadership/leader-queues.js";
import type { QueueNames } from "../../queue/leader/changes/queue-names.js";
import { scheduleHandlers } from "../leadership/leader-schedules.js";
import { variableHandlers } from "../leadership/leader-variables.js";
import type { MembershipReconciler } from "../membership/membership-reconciler.js";
import type { ClusterView } from "../reads/cluster-view.js";
import { readRaftLog } from "../reads/raft-log/log-reader.js";
import type { NodeTaskReads } from "../reads/task-reads.js";
import { TaskStreams } from "../reads/task-streams.js";
import { decodeAndValidateExchange } from "../transport/raft-codec.js";
import { serveOperations } from "../api/operations.js";
import type { RecordStepsRequest, RecordStepsResponse } from "../../gen/mesh/v1/task_service.js";
import { DEFAULT_CALL_TIMEOUT_MS } from "../../rpc/transport/fixed-limits.js";
import { newOperation } from "../../rpc/transport/operation-id.js";
import { stubOf } from "../../rpc/transport/unary-client.js";
import type { Consensus } from "./node-consensus.js";
import type { NodeParts } from "./node-parts.js";
import { createPresenceService } from "./node-presence.js";
import type { NodeStatistics } from "./node-statistics.js";
import { replicateTokens } from "./node-tokens.js";
import { type LeaderCalls, NodeWorkflowReads } from "../reads/workflow-reads.js";
import { retainedReader } from "../reads/retained-reads.js";

interface ServedParts {
  readonly reads: NodeTaskReads;
  readonly cluster: ClusterView;
  readonly statistics: NodeStatistics;
  readonly selfWatch: Pick<LocalNodeReads, "watch">;
  readonly erasure: Compaction;
  readonly queueNames: Pick<QueueNames, "forget">;
  readonly health: { readonly service: HealthService };
  readonly membershipReconciler: MembershipReconciler;
  readonly agent: WorkerAgent;
  readonly externalWorkers: ExternalWorkerBackend;
}

export interface NodeServer extends GrpcServer {
  readonly clients: ClientPool;
  /** Forwards submissions from this node's own handlers to the leader. */
  readonly submissions: SubmissionForwarder;
  /** Forwards the steps of this node's own handlers to the leader. */
  readonly recordSteps: (request: RecordStepsRequest) => Promise<RecordStepsResponse>;
  /** Forwards the blocks of this node's own handlers to the leader. */
  readonly blockLimit: (request: RequestOf<"blockLimit">) => Promise<unknown>;
  /** Stores the chunks of this node's own handlers. */
  readonly appendChunks: TaskStreams["append"];
  readonly syncWorkflow: WorkflowReads["sync"];
  readonly listKnownChildren: WorkflowReads["knownChildren"];
}

/** Listens; throws PortTaken or BindFailed. */
export async function serveNode(
  parts: NodeParts,
  node: Consensus,
  served: ServedParts,
): Promise<NodeServer> {
  const { config, id, port, certificates, access, instruments, spans, logger: log } = parts;
  const { leadership, sessions, caller, localLinks, now } = node;
  const { reads, cluster, selfWatch, erasure } = served;
  const { failover } = node.fitness;
  const tasks = leaderTaskOperations(node, reads, (ms) => instruments?.recordSubmitLatency(ms));
  const operations = new LeaderOperations({
    ...node,
    workers: cluster.workers,
    statistics: cluster.statistics,
    depths: served.statistics.depths,
  });
  const presence = createPresenceService(parts, node, served.agent);
  const chaos =
    localLinks &&
    new LinkControl({
      self: id,
      table: localLinks.table,
      nodes: node.knownNodes,
      credentials: access.channel(),
    });
  const clients = new ClientPool({ credentials: node.peerCredentials, caller });
  const fitness = node.fitness.monitor;
  const forwarder = new Forwarder({
    ...{ clients, now, outage: failover?.clock },
    leadership: workingLeadership(leadership, fitness),
  });
  const submissions = new SubmissionForwarder(tasks, forwarder, failover);
  const tokens = replicateTokens(parts, node, forwarder);
  const queues = createQueueHandlers(node, served, tasks);
  const { leader, ...calls } = stepCalls(tasks, queues, forwarder);
  const workflows = createWorkflowReads(node, reads, leader);
  const streams = new TaskStreams(node, reads);
  const routing = { forwarder, reads, log };
  // Monitoring calls must report an outage instead of avoiding it.
  const waiting = { ...routing, failover, fitness };
  const services = [
    serveOperations("tasks", taskHandlers(tasks, reads, workflows, submissions, spans?.calls), {
      ...waiting,
      readRetained: retainedReader(node),
    }),
    serveOperations(
      "cluster",
      clusterHandlers(operations, cluster, localReads(node, selfWatch), erasure, tokens),
      routing,
    ),
    serveOperations("streams", streams.handlers(), waiting),
    serveOperations("schedules", scheduleHandlers(node), waiting),
    serveOperations("queues", queues, waiting),
    serveOperations("chaos", chaosHandlers(chaos, id), routing),
    membershipService(node, served.membershipReconciler, forwarder),
    createLivenessService(node, clients, (probe) => respondToProbe(parts, node, served, probe)),
    createWorkerAttachService({ leadership, sessions, log }),
    createExternalWorkerService({ workers: served.externalWorkers, log }),
    presence.toService(),
    raftService(node),
    ...createReflectionServices(log),
  ];
  const receiver = receiverOf(node);
  const server = await createGrpcServer({
    host: config.nodes.host,
    port,
    services: services.map((service) => withReceiverCheck(service, receiver, log)),
    extensions: [(grpc) => served.health.service.addToServer(grpc)],
    onCall: instruments && ((...call) => instruments.recordCall(...call)),
    onLargeMessage: (bytes) => {
      if (node.raft.expectLargeMessage(bytes)) node.links.announceDelay();
    },
    certificates,
    gate: callGateOptions(parts),
  });
  return {
    ...server,
    clients,
    submissions,
    ...calls,
    appendChunks: (request) => streams.append(request),
    syncWorkflow: (request) => workflows.sync(request),
    listKnownChildren: (request) => workflows.knownChildren(request),
    close: (graceMs) => {
      chaos?.close();
      presence.stop();
      tokens.stop();
      return server.close(graceMs);
    },
  };
}

/** The calls with which this node's own handlers and workflow reads reach the leader. */
function stepCalls(
  tasks: LeaderTaskOperations,
  queues: Pick<Handlers<"queues">, "blockLimit">,
  forwarder: Forwarder,
): Pick<NodeServer, "recordSteps" | "blockLimit"> & { readonly leader: LeaderCalls } {
  const onLeader = <Name extends UnaryName>(
    name: Name,
    request: RequestOf<Name>,
    local: (request: RequestOf<Name>) => Promise<ResponseOf<Name>>,
  ): Promise<ResponseOf<Name>> =>
    forwarder.run(
      { request, repeat: "same", local, stub: stubOf(name) },
      detachedContext(Infinity),
    );
  const change = (
    name: "cancelTask" | "retryTask",
    request: RequestOf<typeof name>,
  ): Promise<unknown> =>
    forwarder.withLogTime((nowMs) =>
      onLeader(name, { ...request, operation: newOperation(nowMs) }, async (one) => ({
        task: await (name === "cancelTask" ? tasks.cancel(one) : tasks.retry(one)),
      })),
    );
  return {
    leader: {
      cancel: (request) => change("cancelTask", request),
      retry: (request) => change("retryTask", request),
    },
    blockLimit: (request) =>
      forwarder.withLogTime((nowMs) =>
        onLeader("blockLimit", { ...request, operation: newOperation(nowMs) }, async (one) =>
          queues.blockLimit(one, detachedContext(Infinity)),
        ),
      ),
    recordSteps: (request) =>
      onLeader("recordSteps", request, (one) => tasks.recordSteps(one, DEFAULT_CALL_TIMEOUT_MS)),
  };
}

function createWorkflowReads(
  { redis, now }: Consensus,
  reads: NodeTaskReads,
  leader: LeaderCalls,
): WorkflowReads {
  return new NodeWorkflowReads({
    reader: redis.reader,
    waitForAcknowledged: () => reads.waitForAcknowledged(),
    leader,
    now,
  });
}

function localReads(node: Consensus, selfWatch: ServedParts["selfWatch"]): LocalNodeReads {
  return {
    watch: (request, signal) => selfWatch.watch(request, signal),
    raftLog: (request) => readRaftLog(node, request),
  };
}

function createQueueHandlers(
  node: Consensus,
  { reads, queueNames }: ServedParts,
  { bulk }: LeaderTaskOperations,
): Handlers<"queues"> {
  const { reader, variables, queries } = node.redis;
  return {
    ...queueHandlers(node, reads, queueNames),
    ...limitHandlers(node, reads, (request) => bulk.change(request)),
    ...variableHandlers({ ...node, reader, variables, queries, reads }),
  };
}

function membershipService(
  { meshId, leadership, logger: log }: Consensus,
  reconciler: MembershipReconciler,
  forwarder: Forwarder,
): ServiceBinding {
  const join: LeaderAdmissions["join"] = async ({ nodeId: id, ...request }) => {
    leadership.requireLeader();
    return reconciler.join({ id, ...request });
  };
  const implementation = createMembershipService({ meshId, admissions: { join }, forwarder, log });
  return { definition: MembershipServiceService, implementation };
}

function raftService(node: Consensus): ServiceBinding {
  const { raft, incarnations, logTime } = node;
  const implementation = createRaftService({
    meshId: () => node.meshId,
    onIntroduction: node.onIntroduction,
    onClockReading: (peer, reading) => {
      if (!incarnations.isReplaced(peer)) logTime.exchange.receive(peer.nodeId, reading);
    },
    onLoopDelay: (peer, delayMs) => raft.reportLoopDelay(nodeId(peer.nodeId), delayMs),
    onFitness: (peer, report) => {
      if (!incarnations.isReplaced(peer)) node.fitness.monitor.receive(peer.nodeId, report);
    },
    receive: (messages, sender) => {
      const accepted = incarnations.filterMessages(sender, decodeAndValidateExchange(messages));
      const from = accepted[0]?.from;
      if (from !== undefined)
        node.leadership.leader?.workers.recordRaftMessage(from, performance.now());
      raft.receive(accepted);
    },
    log: node.logger,
  });
  return { definition: RaftServiceService, implementation };
}

async function respondToProbe(
  { description: { startedAtMs } }: NodeParts,
  { raft }: Consensus,
  { agent }: ServedParts,
  { revocation, startedAtMs: targetStartedAtMs }: ProbeRequest,
): Promise<ProbeResponse> {
  const isTarget = targetStartedAtMs === 0 || targetStartedAtMs === startedAtMs;
  const shouldRevoke =
    isTarget && revocation !== undefined && revocation.term >= raft.softState.term;
  if (!shouldRevoke) return { reached: true, revoked: false, startedAtMs, reports: [] };
  const { isConfirmed, reports } = await agent.revoked(revocation.index);
  return { reached: true, revoked: isConfirmed, startedAtMs, reports: [...reports] };
}

/** Undefined if there is neither authentication nor an audit log. */
function callGateOptions({ config, access, certificates }: NodeParts): CallGateOptions | undefined {
  const { tokens, rateLimiter, audit } = access;
  const certified = certificates !== undefined;
  if (tokens === undefined && audit === undefined && !certified) return undefined;
  const { hidePayloads: hidesPayloads } = config.access;
  return { mesh: config.mesh, certified, tokens, rateLimiter, audit, hidesPayloads };
}

function receiverOf({ config, meshId, id, storage, incarnations }: Consensus): Receiver {
  const { supersedes = [], incarnation = 0 } = storage.identity ?? {};
  const isReplaced = (node: CallingNode): boolean => incarnations.isReplaced(node);
  return { mesh: config.mesh, meshId, nodeId: id, supersedes, incarnation, isReplaced };
}
