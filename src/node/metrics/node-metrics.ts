// Metrics of a node as a worker, a peer and a Redis client.
import type { FitnessFinding } from "../../gen/mesh/v1/fitness.js";
import { VERSION } from "../../platform/config/version.js";
import type { Metrics } from "../../platform/telemetry/metrics.js";
import type { QueueLeader } from "../../queue/leader/leader.js";
import type { StallWatch } from "../../worker/agent/stall-watch.js";
import type { WorkerAgent } from "../../worker/agent/worker-agent.js";
import type { NodeContext } from "../context/node-context.js";

/** A leader that has just stalled may have been replaced. */
export function isConfirmedLeader({ leadership, sessions }: NodeContext): boolean {
  return leadership.leader !== undefined && !sessions.isUnconfirmed;
}

/** Adds the node metrics that concern neither Raft nor tasks. */
export function addNodeMetrics(
  metrics: Metrics,
  node: NodeContext,
  agent: WorkerAgent,
  stalls: StallWatch,
): void {
  const { config, id, links, localLinks, leadership, machine } = node;
  const ifLeader = (read: (leader: QueueLeader) => number) => () =>
    leadership.leader && isConfirmedLeader(node) ? read(leadership.leader) : undefined;
  metrics.gauges(
    {
      name: "taskmesh_node_info",
      help: "Always 1; the labels identify the node.",
      labels: ["mesh", "node", "version"],
    },
    () => [[{ mesh: config.mesh, node: id, version: VERSION }, 1]],
  );
  metrics.gauge(
    { name: "taskmesh_worker_slots", help: "Maximum number of concurrent tasks on this node." },
    () => config.worker.concurrency,
  );
  metrics.gauge(
    { name: "taskmesh_worker_slots_used", help: "Tasks running on this node." },
    () => agent.executor.assignments().length,
  );
  metrics.gauge(
    {
      name: "taskmesh_worker_lease_held",
      help: "1 if this node holds the lease to run tasks, otherwise 0.",
    },
    () => Number(agent.leaseRemainingMs !== undefined),
  );
  metrics.gauge(
    {
      name: "taskmesh_workers_stuck",
      help: "Workers whose handlers are blocked or restarting. Leader only.",
    },
    ifLeader(
      ({ workers }) =>
        [...workers.all()].filter((one) => one.connected && one.hello.heldTypes.length > 0).length,
    ),
  );
  metrics.gauge(
    {
      name: "taskmesh_workers_silent",
      help: "Unresponsive workers that still own tasks. Leader only.",
    },
    ifLeader(({ attempts }) => {
      const owners = [...machine.table.nodes()];
      return owners.filter((one) => attempts.releaseInMs(one, performance.now()) !== undefined)
        .length;
    }),
  );
  metrics.total(
    {
      name: "taskmesh_event_loop_stalls_total",
      help: "Event loop stalls (over 600 ms by default).",
    },
    () => stalls.counts().stalls,
  );
  metrics.gauge(
    {
      name: "taskmesh_links_cut",
      help: "Outgoing peer links that are down, including injected faults.",
    },
    () => links.status().filter(({ connected }) => !connected).length,
  );
  metrics.gauge(
    {
      name: "taskmesh_links_impaired",
      help: "Outgoing peer links with an injected cut, delay or loss.",
    },
    () => links.status().filter(({ to }) => localLinks?.isImpaired(to)).length,
  );
  addRedisMetrics(metrics, node);
}

export function addFitnessMetric(
  metrics: Metrics,
  node: NodeContext,
  findings: () => readonly FitnessFinding[],
): void {
  metrics.gauges(
    {
      name: "taskmesh_unfit",
      help: "1 for each part of a machine that does not work. Leader only.",
      labels: ["node", "part"],
    },
    () =>
      (node.raft.softState.role === "leader" ? findings() : [])
        .filter(({ lasting, part }) => lasting && part !== "host")
        .map(({ nodeId, part }) => [{ node: nodeId, part }, 1]),
  );
}

function addRedisMetrics(metrics: Metrics, node: NodeContext): void {
  const { redis, writer, leadership, machine, storage } = node;
  // The registry heartbeat is the only write on an idle mesh.
  const isWriteFailing = (): boolean =>
    writer.lastErrorReply !== undefined ||
    (leadership.leader?.redisState.kind ?? "in-sync") !== "in-sync";
  const lag = (measure: (redisIndex: number) => number) => () =>
    isConfirmedLeader(node) ? measure(redis.appliedWatch.appliedIndex) : undefined;
  metrics.gauge(
    {
      name: "taskmesh_redis_connected",
      help: "1 if all Redis connections of this node are up, otherwise 0.",
    },
    () => Number(redis.state.connected),
  );
  metrics.gauge(
    {
      name: "taskmesh_redis_write_failing",
      help: "1 if Redis is connected but rejects writes or is being rebuilt, otherwise 0.",
    },
    () => Number(redis.state.connected && isWriteFailing()),
  );
  metrics.gauge(
    {
      name: "taskmesh_redis_lag_entries",
      help: "Committed entries not yet applied to Redis. Leader only.",
    },
    lag((redisIndex) => Math.max(0, machine.appliedIndex - redisIndex)),
  );
  metrics.gauge(
    {
      name: "taskmesh_redis_lag_bytes",
      help: "Size of the entries not yet applied to Redis. Leader only.",
    },
    lag((redisIndex) => storage.sizeBytes(redisIndex + 1, machine.appliedIndex + 1)),
  );
}
