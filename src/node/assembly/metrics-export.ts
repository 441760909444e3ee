// Connects a node's metrics to their sources, and serves them on a port.
import { statfs } from "node:fs/promises";
import { setTimeout as pause } from "node:timers/promises";
import type { Socket } from "node:net";
import { callerAt } from "../../security/access/connection.js";
import { rejectionOf } from "../../security/access/principal.js";
import { BindFailed, PortTaken } from "../../rpc/transport/errors.js";
import { joinHostPort } from "../../contract/input/host-port.js";
import type { TaskDepths } from "../../queue/statistics/task-statistics.js";
import {
  addCertificateMetric,
  type Metrics,
  processMetricsText,
  watchProcess,
} from "../../platform/telemetry/metrics.js";
import { type MetricsServer, serveMetrics } from "../../platform/telemetry/metrics-server.js";
import { secureContextOptions } from "../../security/tls/certificate-files.js";
import { addNodeMetrics, type NodeMetricsParts } from "../metrics/node-metrics.js";
import { addRaftMetrics, lagBehind } from "../metrics/raft-metrics.js";
import { addTaskMetrics } from "../metrics/task-metrics.js";
import type { WorkerAgent } from "../../worker/agent/worker-agent.js";
import type { Consensus } from "./node-consensus.js";
import { metricsAddress, type NodeParts } from "./node-parts.js";
import type { NodeStatistics } from "./node-statistics.js";
import type { StallWatch } from "../../worker/agent/stall-watch.js";
import { VERSION } from "../../platform/config/version.js";

/** Timeout for reading task counts from Redis. Prometheus itself waits for 10 s. */
const DEPTHS_MS = 2_000;

export interface MetricSources {
  readonly statistics: NodeStatistics;
  readonly agent: WorkerAgent;
  readonly stalls: StallWatch;
}

/**
 * Serves the node's metrics and publishes their address to the registry. Undefined if metrics are disabled.
 * @throws PortTaken, BindFailed
 */
export async function exportMetrics(
  parts: NodeParts,
  consensus: Consensus,
  sources: MetricSources,
): Promise<MetricsServer | undefined> {
  const { config, instruments, writer, certificates, logger } = parts;
  if (instruments === undefined) return undefined;
  const text = textOf(parts, instruments.metrics, consensus, sources);
  const { host, port = 0 } = config.metrics;
  const onError = (error: unknown): void =>
    logger.error({ err: error }, "failed to collect metrics");
  const secured = certificates && {
    context: () => secureContextOptions(certificates.current),
    onChange: (listener: () => void) => certificates.onChange(listener),
    refusal: (socket: Socket) => rejectionOf(callerAt(socket, config.mesh), "read")?.message,
  };
  const asked = { host, port, text, onError, certificates: secured };
  const server = await serveMetrics(asked).catch((error: unknown) => {
    const isTaken = error instanceof Error && "code" in error && error.code === "EADDRINUSE";
    throw isTaken ? new PortTaken(host, port, error) : new BindFailed(host, port, error);
  });
  logger.info({ address: joinHostPort(host, server.port) }, "metrics are at /metrics");
  // If Redis is unavailable, the heartbeat writes it later.
  writer.update({ metrics: metricsAddress(config, server.port) }).catch((error: unknown) => {
    logger.debug({ err: error }, "failed to publish the metrics address to the registry");
  });
  return server;
}

/** Connects every metric to its source, and returns a function that renders them. */
function textOf(
  { config, id, storage, redis, writer, certificates, links: own }: NodeParts,
  metrics: Metrics,
  consensus: Consensus,
  { statistics, agent, stalls }: MetricSources,
): () => Promise<string> {
  const { raft, leadership, sessions, machine, links } = consensus;
  /** Read at the start of each scrape. */
  let depths: TaskDepths | undefined;
  let freeBytes: number | undefined;
  // A leader that has just stalled may have been replaced.
  const leads = (): boolean => leadership.leader !== undefined && !sessions.isDoubted;
  addTaskMetrics(metrics, {
    statistics: statistics.tasks,
    depths: () => depths,
    handles: (type) => leadership.leader?.workers.handles(type) ?? true,
  });
  addCertificateMetric(metrics, () => certificates?.expiresAtMs);
  addRaftMetrics(metrics, { raft, storage, freeBytes: () => freeBytes });
  addNodeMetrics(metrics, {
    mesh: config.mesh,
    nodeId: id,
    version: VERSION,
    slots: { all: config.worker.concurrency, used: () => agent.executor.assignments().length },
    workers: () => (leads() ? troubledWorkers(consensus) : undefined),
    holdsLease: () => agent.leaseLeftMs !== undefined,
    stalls: () => stalls.counts().stalls,
    links: () =>
      links.status().map(({ to, connected }) => ({
        connected,
        impaired: own?.isImpaired(to) ?? false,
      })),
    redis: {
      isConnected: () => redis.state.connected,
      // The registry heartbeat is the only write on an idle mesh.
      isWriteFailing: () =>
        writer.refusal !== undefined ||
        (leadership.leader?.redisState.kind ?? "in-sync") !== "in-sync",
      lag: () =>
        leads() ? lagBehind(storage, machine.appliedIndex, redis.appliedWatch.applied) : undefined,
    },
  });
  watchProcess();
  return async () => {
    [depths, freeBytes] = await Promise.all([
      leads() ? depthsOf(statistics) : undefined,
      freeBytesAt(config.nodes.dataDir),
    ]);
    return `${await metrics.text()}\n${await processMetricsText()}`;
  };
}

function troubledWorkers({
  leadership,
  machine: { table },
}: Consensus): ReturnType<NodeMetricsParts["workers"]> {
  if (leadership.leader === undefined) return undefined;
  const { workers, attempts } = leadership.leader;
  const nowMs = performance.now();
  return {
    stuck: [...workers.all()].filter(
      ({ connected, hello }) => connected && hello.heldTypes.length > 0,
    ).length,
    silent: [...table.nodes()].filter((id) => attempts.releaseInMs(id, nowMs) !== undefined).length,
  };
}

/** Undefined if Redis is unavailable, fails or hangs. The other metrics are still reported. */
async function depthsOf({ depths }: NodeStatistics): Promise<TaskDepths | undefined> {
  const given = new AbortController();
  const timeUp = pause(DEPTHS_MS, undefined, { signal: given.signal });
  try {
    return await Promise.race([depths.read(), timeUp]);
  } catch {
    return undefined;
  } finally {
    timeUp.catch(() => undefined);
    given.abort();
  }
}

async function freeBytesAt(folder: string): Promise<number | undefined> {
  try {
    const { bavail, bsize } = await statfs(folder);
    return bavail * bsize;
  } catch {
    // Some file systems do not support statfs.
    return undefined;
  }
}
