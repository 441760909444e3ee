// Connects a node's metrics to their sources, and serves them on a port.
import { statfs } from "node:fs/promises";
import { setTimeout as sleep } from "node:timers/promises";
import type { Socket } from "node:net";
import { principalOfSocket } from "../../security/access/connection.js";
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
import { addRaftMetrics, redisLag } from "../metrics/raft-metrics.js";
import { addTaskMetrics } from "../metrics/task-metrics.js";
import type { WorkerAgent } from "../../worker/agent/worker-agent.js";
import type { Consensus } from "./node-consensus.js";
import { metricsAddress, type NodeParts } from "./node-parts.js";
import type { NodeStatistics } from "./node-statistics.js";
import type { StallWatch } from "../../worker/agent/stall-watch.js";
import { VERSION } from "../../platform/config/version.js";

/** Timeout for reading task counts from Redis. Prometheus itself waits for 10 s. */
const DEPTHS_TIMEOUT_MS = 2_000;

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
  const text = createRenderer(parts, instruments.metrics, consensus, sources);
  const { host, port = 0 } = config.metrics;
  const onError = (error: unknown): void =>
    logger.error({ err: error }, "failed to collect metrics");
  const tlsOptions = certificates && {
    context: () => secureContextOptions(certificates.current),
    onChange: (listener: () => void) => certificates.onChange(listener),
    rejectionReason: (socket: Socket) =>
      rejectionOf(principalOfSocket(socket, config.mesh), "read")?.message,
  };
  const serverOptions = { host, port, text, onError, certificates: tlsOptions };
  const server = await serveMetrics(serverOptions).catch((error: unknown) => {
    const isPortTaken = error instanceof Error && "code" in error && error.code === "EADDRINUSE";
    throw isPortTaken ? new PortTaken(host, port, error) : new BindFailed(host, port, error);
  });
  logger.info({ address: joinHostPort(host, server.port) }, "metrics are at /metrics");
  // If Redis is unavailable, the heartbeat writes it later.
  writer.update({ metrics: metricsAddress(config, server.port) }).catch((error: unknown) => {
    logger.debug({ err: error }, "failed to publish the metrics address to the registry");
  });
  return server;
}

/** Connects every metric to its source, and returns a function that renders them. */
function createRenderer(
  { config, id, storage, redis, writer, certificates, links: localLinks }: NodeParts,
  metrics: Metrics,
  consensus: Consensus,
  { statistics, agent, stalls }: MetricSources,
): () => Promise<string> {
  const { raft, leadership, sessions, machine, links } = consensus;
  /** Read at the start of each scrape. */
  let depths: TaskDepths | undefined;
  let freeBytes: number | undefined;
  // A leader that has just stalled may have been replaced.
  const isLeader = (): boolean => leadership.leader !== undefined && !sessions.isUnconfirmed;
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
    slots: { max: config.worker.concurrency, used: () => agent.executor.assignments().length },
    workers: () => (isLeader() ? countUnhealthyWorkers(consensus) : undefined),
    holdsLease: () => agent.leaseRemainingMs !== undefined,
    stalls: () => stalls.counts().stalls,
    links: () =>
      links.status().map(({ to, connected }) => ({
        connected,
        impaired: localLinks?.isImpaired(to) ?? false,
      })),
    redis: {
      isConnected: () => redis.state.connected,
      // The registry heartbeat is the only write on an idle mesh.
      isWriteFailing: () =>
        writer.lastErrorReply !== undefined ||
        (leadership.leader?.redisState.kind ?? "in-sync") !== "in-sync",
      lag: () =>
        isLeader()
          ? redisLag(storage, machine.appliedIndex, redis.appliedWatch.appliedIndex)
          : undefined,
    },
  });
  watchProcess();
  return async () => {
    [depths, freeBytes] = await Promise.all([
      isLeader() ? readDepths(statistics) : undefined,
      freeBytesAt(config.nodes.dataDir),
    ]);
    return `${await metrics.text()}\n${await processMetricsText()}`;
  };
}

function countUnhealthyWorkers({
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
async function readDepths({ depths }: NodeStatistics): Promise<TaskDepths | undefined> {
  const controller = new AbortController();
  const timeout = sleep(DEPTHS_TIMEOUT_MS, undefined, { signal: controller.signal });
  try {
    return await Promise.race([depths.read(), timeout]);
  } catch {
    return undefined;
  } finally {
    timeout.catch(() => undefined);
    controller.abort();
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
