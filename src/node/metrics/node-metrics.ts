// Metrics of a node as a worker, a peer and a Redis client.
import type { Metrics } from "../../platform/telemetry/metrics.js";

export interface NodeMetricsParts {
  readonly mesh: string;
  readonly nodeId: string;
  readonly version: string;
  /** The maximum and current number of running tasks. */
  readonly slots: { readonly max: number; readonly used: () => number };
  /** Counts for the whole mesh; undefined unless this node is the leader. */
  readonly workers: () => { readonly stuck: number; readonly silent: number } | undefined;
  readonly holdsLease: () => boolean;
  /** Number of event loop stalls longer than a lease. */
  readonly stalls: () => number;
  /** The state of each link to another node. */
  readonly links: () => readonly { readonly connected: boolean; readonly impaired: boolean }[];
  readonly redis: {
    readonly isConnected: () => boolean;
    readonly isWriteFailing: () => boolean;
    /** The entries that Redis has yet to apply. Undefined unless this node is the leader. */
    readonly lag: () => { readonly entries: number; readonly bytes: number } | undefined;
  };
}

/** Adds the node metrics that concern neither Raft nor tasks. */
export function addNodeMetrics(metrics: Metrics, parts: NodeMetricsParts): void {
  const { mesh, nodeId: node, version, slots, links, redis } = parts;
  metrics.gauges(
    {
      name: "taskmesh_node_info",
      help: "Always 1; the labels identify the node.",
      labels: ["mesh", "node", "version"],
    },
    () => [[{ mesh, node, version }, 1]],
  );
  metrics.gauge(
    { name: "taskmesh_worker_slots", help: "Maximum number of concurrent tasks on this node." },
    () => slots.max,
  );
  metrics.gauge(
    { name: "taskmesh_worker_slots_used", help: "Tasks running on this node." },
    slots.used,
  );
  metrics.gauge(
    {
      name: "taskmesh_worker_lease_held",
      help: "1 if this node holds the lease to run tasks, otherwise 0.",
    },
    () => Number(parts.holdsLease()),
  );
  metrics.gauge(
    {
      name: "taskmesh_workers_stuck",
      help: "Workers whose handlers are blocked or restarting. Leader only.",
    },
    () => parts.workers()?.stuck,
  );
  metrics.gauge(
    {
      name: "taskmesh_workers_silent",
      help: "Unresponsive workers that still own tasks. Leader only.",
    },
    () => parts.workers()?.silent,
  );
  metrics.total(
    {
      name: "taskmesh_event_loop_stalls_total",
      help: "Event loop stalls (over 600 ms by default).",
    },
    parts.stalls,
  );
  metrics.gauge(
    {
      name: "taskmesh_links_cut",
      help: "Outgoing peer links that are down, including injected faults.",
    },
    () => links().filter(({ connected }) => !connected).length,
  );
  metrics.gauge(
    {
      name: "taskmesh_links_impaired",
      help: "Outgoing peer links with an injected cut, delay or loss.",
    },
    () => links().filter(({ impaired }) => impaired).length,
  );
  metrics.gauge(
    {
      name: "taskmesh_redis_connected",
      help: "1 if all Redis connections of this node are up, otherwise 0.",
    },
    () => Number(redis.isConnected()),
  );
  metrics.gauge(
    {
      name: "taskmesh_redis_write_failing",
      help: "1 if Redis is connected but rejects writes or is being rebuilt, otherwise 0.",
    },
    () => Number(redis.isConnected() && redis.isWriteFailing()),
  );
  metrics.gauge(
    {
      name: "taskmesh_redis_lag_entries",
      help: "Committed entries not yet applied to Redis. Leader only.",
    },
    () => redis.lag()?.entries,
  );
  metrics.gauge(
    {
      name: "taskmesh_redis_lag_bytes",
      help: "Size of the entries not yet applied to Redis. Leader only.",
    },
    () => redis.lag()?.bytes,
  );
}
