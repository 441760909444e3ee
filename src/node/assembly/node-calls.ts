// Wires up the services that a node offers to clients, the leader, other nodes and operators.
import type { ProbeRequest, ProbeResponse } from "../../gen/mesh/v1/liveness_service.js";
import type { QueueMachine } from "../../queue/state/queue-machine.js";
import { readFrames, currentContent } from "../../queue/state/snapshot-format.js";
import { logIndex, SnapshotContent } from "../../raft/index.js";
import { LinkControl } from "../../rpc/links/link-control.js";
import type { WorkerAgent } from "../../worker/agent/worker-agent.js";
import { type HealthServiceName, HealthService } from "../api/server/health-service.js";
import type { CallGateOptions } from "../api/server/call-gate.js";
import type { Handlers, Leadership } from "../api/handlers.js";
import { Audit } from "../leadership/audit.js";
import { LeaderOperations } from "../leadership/leader-operations.js";
import { queueHandlers } from "../leadership/leader-queues.js";
import { scheduleHandlers } from "../leadership/leader-schedules.js";
import { variableHandlers } from "../leadership/leader-variables.js";
import { LogAudit, type LogAuditParts } from "../leadership/log-audit.js";
import { TaskExplainer } from "../leadership/why/task-explainer.js";
import type { MembershipReconciler } from "../membership/membership-reconciler.js";
import { ClusterView } from "../reads/cluster-view.js";
import type { SelfWatch } from "../reads/self/self-watch.js";
import { TaskEvents } from "../reads/task-events.js";
import type { TaskFeed } from "../reads/task-feed.js";
import { NodeTaskReads } from "../reads/task-reads.js";
import { WorkerView } from "../reads/worker-view.js";
import type { ExternalWorkers } from "../relay/external-workers.js";
import { Erasure, type ErasureParts } from "../snapshots/erasure.js";
import { committedLog } from "./committed-log.js";
import type { Consensus } from "./node-consensus.js";
import type { NodeParts } from "./node-parts.js";
import { createPresenceService } from "./node-presence.js";
import { type NodeServer, serveNode } from "./node-server.js";
import type { NodeStatistics } from "./node-statistics.js";
import { members } from "./raft-members.js";

/** The node's lifecycle stage. */
export interface NodeStage {
  isUp: boolean;
  isDraining: boolean;
  isStopping: boolean;
}

export function createHealth(
  { links }: NodeParts,
  { leadership }: Consensus,
  stage: Readonly<NodeStage>,
): NodeHealth {
  return new NodeHealth(() => ({
    isUp: stage.isUp,
    isDraining: stage.isDraining,
    isStopping: stage.isStopping,
    leadership: leadership.leadership().kind,
    mayImpairLinks: links !== undefined,
  }));
}

export function createReads(
  { config, redis, keyring }: NodeParts,
  { raft, machine, logTime }: Consensus,
  feed: TaskFeed,
): { readonly events: TaskEvents; readonly reads: NodeTaskReads } {
  const events = new TaskEvents({
    tail: redis.eventTail,
    reader: redis.eventReader,
    appliedIndex: () => machine.appliedIndex,
    readIndex: () => raft.readIndex(),
  });
  const reads = new NodeTaskReads({
    raft,
    machine,
    reader: redis.reader,
    logs: redis.logReader,
    logWriter: redis.logWriter,
    appliedWatch: redis.appliedWatch,
    redisConnected: () => redis.state.connected,
    feed,
    events,
    keyring,
    maxWaitMs: config.limits.waitMs,
    now: () => logTime.clock.now(),
  });
  return { events, reads };
}

/** Builds the cluster view, which is refreshed whenever the mesh changes. */
export function createClusterView(
  parts: NodeParts,
  consensus: Consensus,
  statistics: NodeStatistics,
): ClusterView {
  const { config, id, meshId, redis, registry, writer } = parts;
  const { raft, leadership, machine, links, addressOf, logTime } = consensus;
  const clockAheadMs = (peer: string): number | undefined => logTime.clock.clockAheadMs(peer);
  const cluster = new ClusterView({
    meshName: config.mesh,
    balancerPolicy: config.balancer.policy,
    maxDataBytes: config.limits.bodyBytes,
    meshId,
    nodeId: id,
    raft,
    leadership,
    machine,
    links,
    isImpaired: (peer) => parts.links?.isImpaired(peer) ?? false,
    workers: new WorkerView({ raft, leadership, machine, addressOf, clockAheadMs }),
    redis,
    registryRejection: () => writer.lastErrorReply,
    reader: redis.reader,
    statistics,
    appliedWatch: redis.appliedWatch,
    addressOf,
  });
  const refresh = (): void => cluster.changes.notify();
  leadership.onChange(refresh);
  raft.onMembership(refresh);
  registry.watch.onChange(refresh);
  redis.onChange(refresh);
  return cluster;
}

export function createErasure(
  { id: nodeId, config, storage, redis, clocks, logger }: NodeParts,
  { raft, machine, leadership, addressOf, logTime }: Consensus,
  peers: ErasureParts["peers"],
): Erasure {
  return new Erasure({
    ...{ nodeId, raft, storage, leadership, redis, peers, logger },
    deadlineMs: config.retention.eraseWithinMs,
    log: committedLog(storage, machine),
    members: () =>
      members(raft).map(({ id, address }) => ({ id, address: addressOf(id) ?? address })),
    version: () => machine.version.active,
    // A follower's log time omits the time between the last entry and its restart.
    now: () => Math.max(logTime.clock.now(), leadership.leader === undefined ? clocks.wallMs() : 0),
  });
}

interface ServedParts {
  readonly reads: NodeTaskReads;
  readonly cluster: ClusterView;
  readonly statistics: NodeStatistics;
  readonly selfWatch: SelfWatch;
  readonly erasure: Erasure;
  readonly health: NodeHealth;
  readonly membershipReconciler: MembershipReconciler;
  readonly agent: WorkerAgent;
  readonly externalWorkers: ExternalWorkers;
}

export function serveCalls(
  parts: NodeParts,
  consensus: Consensus,
  { membershipReconciler, agent, health, statistics, ...served }: ServedParts,
): Promise<NodeServer> {
  const { config, id, port, meshId, redis, links, certificates, access, instruments, logger } =
    parts;
  const { raft, leadership, machine, sessions, peerCredentials, logTime, incarnations } = consensus;
  const { reader, appliedWatch } = redis;
  const { workers } = served.cluster;
  const operations = new LeaderOperations({
    raft,
    leadership,
    reader,
    operationReader: redis.operations,
    version: () => machine.version.active,
    appliedWatch,
    workers,
    logTime: () => logTime.clock.state(),
    membershipReconciler,
    attention: {
      ...{ machine, reader, keyring: parts.keyring, depths: statistics.depths },
      statistics: (request) => statistics.read(request),
      now: () => logTime.clock.now(),
    },
    audit: createAudit(parts, consensus),
    explainer: createTaskExplainer(parts, consensus, served.reads),
    onAcknowledged: (durationMs) => instruments?.recordSubmitLatency(durationMs),
  });
  return serveNode({
    now: () => logTime.clock.now(),
    host: config.nodes.host,
    mesh: config.mesh,
    caller: consensus.caller,
    id,
    port,
    meshId,
    supersedes: parts.storage.identity?.supersedes ?? [],
    peerCredentials,
    raft,
    leadership,
    operations,
    admissions: operations,
    onIntroduction: consensus.onIntroduction,
    incarnations,
    onClockReading: (peer, reading) => {
      if (!incarnations.isReplaced(peer)) logTime.exchange.receive(peer.nodeId, reading);
    },
    schedules: scheduleHandlers(leadership, parts.keyring, machine.scheduleRuns),
    queues: createQueueHandlers(parts, consensus, served.reads),
    ...served,
    health: health.service,
    onCall: instruments && ((path, code) => instruments.recordCall(path, code)),
    sessions,
    presence: createPresenceService(parts, consensus, agent),
    respondToProbe: (request) => respondToProbe(parts, consensus, agent, request),
    addressOf: consensus.addressOf,
    certificates,
    gate: callGateOptions(parts),
    chaos:
      links &&
      new LinkControl({
        ...{ self: id, table: links.table, nodes: consensus.knownNodes },
        credentials: access.channel(),
      }),
    logger,
    tracing: parts.spans?.calls,
  });
}

function createQueueHandlers(
  { redis }: NodeParts,
  { leadership, machine, logTime }: Consensus,
  reads: NodeTaskReads,
): Handlers<"queues"> {
  const waitForAcknowledged = (): Promise<number> => reads.waitForAcknowledged();
  const now = (): number => logTime.clock.now();
  return {
    ...queueHandlers({ leadership, machine, reader: redis.queues, waitForAcknowledged, now }),
    ...variableHandlers({
      leadership,
      reader: redis.reader,
      variables: redis.variables,
      queries: redis.queries,
      waitForAcknowledged,
      version: () => machine.version.active,
      now,
    }),
  };
}

/** Undefined if there is neither authentication nor an audit log. */
function callGateOptions({ config, access, certificates }: NodeParts): CallGateOptions | undefined {
  const { tokens, rateLimiter: rates, audit } = access;
  const certified = certificates !== undefined;
  if (tokens === undefined && audit === undefined && !certified) return undefined;
  const { hidePayloads: hidesPayloads } = config.access;
  return { mesh: config.mesh, certified, tokens, rateLimiter: rates, audit, hidesPayloads };
}

function createAudit(parts: NodeParts, { machine, raft }: Consensus): Audit {
  const { redis, storage } = parts;
  return new Audit({
    table: machine.table,
    appliedIndex: () => machine.appliedIndex,
    appliedWatch: redis.appliedWatch,
    appliedEntry: () => redis.applier.appliedEntry(),
    termAt: (index) => storage.term(logIndex(index)),
    commitIndex: () => raft.status().commit,
    redisAudit: (minIndex, onFinding) => redis.audit(minIndex, onFinding),
    logAudit: createLogAudit(parts, machine),
  });
}

function createTaskExplainer(
  { id, redis, storage }: NodeParts,
  { leadership, raft, machine }: Consensus,
  reads: NodeTaskReads,
): TaskExplainer {
  return new TaskExplainer({
    nodeId: id,
    leadership,
    raft,
    machine,
    reads,
    reader: redis.reader,
    queues: redis.queues,
    events: redis.eventReader,
    appliedWatch: redis.appliedWatch,
    termAt: (index) => storage.term(logIndex(index)),
  });
}

async function respondToProbe(
  { description: { startedAtMs } }: NodeParts,
  { raft }: Consensus,
  agent: WorkerAgent,
  { revocation, startedAtMs: targetStartedAtMs }: ProbeRequest,
): Promise<ProbeResponse> {
  const isTarget = targetStartedAtMs === 0 || targetStartedAtMs === startedAtMs;
  const shouldRevoke =
    isTarget && revocation !== undefined && revocation.term >= raft.softState.term;
  if (!shouldRevoke) return { reached: true, revoked: false, startedAtMs, reports: [] };
  const { isConfirmed, reports } = await agent.revoked(revocation.index);
  return { reached: true, revoked: isConfirmed, startedAtMs, reports: [...reports] };
}

// Derives the grpc.health.v1.Health status of each service from the node's condition.

/** The inputs to the health status. */
export interface NodeCondition {
  /** Its log is open, it takes part in Raft, and it serves calls. */
  readonly isUp: boolean;
  readonly isStopping: boolean;
  /** The node still responds, but clients should use other nodes. */
  readonly isDraining: boolean;
  readonly leadership: Leadership["kind"];
  readonly mayImpairLinks: boolean;
}

/** Whether each service can currently do its job. */
export function servingStatusOf(
  condition: NodeCondition,
): Readonly<Record<HealthServiceName, boolean>> {
  const { leadership } = condition;
  const isServing = condition.isUp && !condition.isStopping;
  const hasLeader = isServing && leadership !== "unknown";
  const acceptsClients = hasLeader && !condition.isDraining;
  return {
    "": acceptsClients,
    "mesh.v1.TaskService": acceptsClients,
    "mesh.v1.ScheduleService": acceptsClients,
    "mesh.v1.QueueService": acceptsClients,
    "mesh.v1.ExternalWorkerService": acceptsClients,
    // Also serves without a leader, which is when operators need it most.
    "mesh.v1.ClusterService": isServing,
    "mesh.v1.ChaosService": isServing && condition.mayImpairLinks,
    "mesh.v1.MembershipService": hasLeader,
    // Workers attach only to the leader.
    "mesh.v1.WorkerService": isServing && leadership === "self",
    "mesh.v1.LivenessService": isServing,
    "mesh.v1.PresenceService": isServing,
    "raft.v1.RaftService": isServing,
    "grpc.health.v1.Health": isServing,
    "grpc.reflection.v1.ServerReflection": isServing,
    "grpc.reflection.v1alpha.ServerReflection": isServing,
  };
}

class NodeHealth {
  readonly #condition: () => NodeCondition;
  readonly service = new HealthService();

  constructor(condition: () => NodeCondition) {
    this.#condition = condition;
  }

  /** Re-evaluates the condition, and notifies watchers of any change. */
  update(): void {
    for (const [name, serving] of Object.entries(servingStatusOf(this.#condition()))) {
      this.service.setServing(name as HealthServiceName, serving);
    }
  }
}

// Audits Redis against this node's own snapshot and log.

/** @param machine the state machine that applied the log */
function createLogAudit({ redis, storage }: NodeParts, machine: QueueMachine): LogAudit {
  const snapshot: LogAuditParts["snapshot"] = (signal) => {
    const meta = storage.snapshot();
    if (meta === undefined) return undefined;
    const frames = readFrames(new SnapshotContent(storage, meta, signal));
    return { index: meta.index, content: currentContent(frames) };
  };
  return new LogAudit({
    ...{ log: committedLog(storage, machine), snapshot, reader: redis.reader },
    logTimeMs: () => machine.lastAtMs,
  });
}
