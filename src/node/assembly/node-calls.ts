// Wires up the services that a node offers to clients, the leader, other nodes and operators.
import {
  type HealthServiceName,
  HealthService,
  HEALTH_SERVICES,
} from "../api/server/health-service.js";
import type { Leadership } from "../api/handlers.js";
import type { NodeContext } from "../context/node-context.js";
import { TaskEvents } from "../reads/task-events.js";
import type { TaskFeed } from "../reads/task-feed.js";
import { NodeTaskReads } from "../reads/task-reads.js";
import { Erasure, type ErasureParts } from "../snapshots/erasure.js";
import { committedLog } from "../context/committed-log.js";
import type { NodeParts } from "./node-parts.js";
import { members } from "./node-addresses.js";

/** The node's lifecycle stage. */
export interface NodeStage {
  /** Its log is open, it takes part in Raft, and it serves calls. */
  isUp: boolean;
  /** The node still responds, but clients should use other nodes. */
  isDraining: boolean;
  isStopping: boolean;
}

/** `update` re-evaluates the node's condition, and notifies watchers of any change. */
export function createHealth(
  { localLinks, leadership }: NodeContext,
  stage: Readonly<NodeStage>,
): { readonly service: HealthService; update(): void } {
  const service = new HealthService();
  const update = (): void => {
    const serving = servingStatusOf({
      ...stage,
      leadership: leadership.leadership().kind,
      mayImpairLinks: localLinks !== undefined,
    });
    for (const name of HEALTH_SERVICES) service.setServing(name, serving[name]);
  };
  return { service, update };
}

export function createReads(
  { config, redis, keyring, raft, machine, leadership, now, startIndex }: NodeContext,
  feed: TaskFeed,
): { readonly events: TaskEvents; readonly reads: NodeTaskReads } {
  const events = new TaskEvents({
    tail: redis.eventTail,
    reader: redis.eventReader,
    appliedIndex: () => machine.appliedIndex,
    readIndex: () => raft.readIndex(),
  });
  leadership.onChange(() => {
    if (leadership.leadership().kind !== "unknown") void startIndex.confirm();
  });
  const reads = new NodeTaskReads({
    raft,
    machine,
    reader: redis.reader,
    logs: redis.logReader,
    logWriter: redis.logWriter,
    appliedWatch: redis.appliedWatch,
    startIndex,
    applyDeferred: () => leadership.leader?.applyDeferred(),
    redisConnected: () => redis.state.connected,
    feed,
    events,
    keyring,
    maxWaitMs: config.limits.waitMs,
    maxDataBytes: config.limits.bodyBytes,
    now,
  });
  return { events, reads };
}

export function createErasure(
  { clocks }: NodeParts,
  node: NodeContext,
  peers: ErasureParts["peers"],
): Erasure {
  const { config, storage, raft, machine, leadership, addressOf, now } = node;
  return new Erasure({
    ...node,
    nodeId: node.id,
    peers,
    deadlineMs: config.retention.eraseWithinMs,
    log: committedLog(storage, machine),
    members: () =>
      members(raft).map(({ id, address }) => ({ id, address: addressOf(id) ?? address })),
    // A follower's log time omits the time between the last entry and its restart.
    now: () => Math.max(now(), leadership.leader === undefined ? clocks.wallMs() : 0),
  });
}

// Derives the grpc.health.v1.Health status of each service from the node's condition.

/** The inputs to the health status. */
export interface NodeCondition extends Readonly<NodeStage> {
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
    "mesh.v1.StreamService": acceptsClients,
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
