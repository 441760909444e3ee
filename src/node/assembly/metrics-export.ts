// Connects a node's metrics to their sources, and serves them on a port.
import { setTimeout as sleep } from "node:timers/promises";
import type { Socket } from "node:net";
import { principalOfSocket, rejectionOf } from "../../security/access/principal.js";
import { webPageCheck } from "../../security/access/web-pages.js";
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
import { addFitnessMetric, addNodeMetrics, isConfirmedLeader } from "../metrics/node-metrics.js";
import { addRaftMetrics } from "../metrics/raft-metrics.js";
import { addTaskMetrics } from "../metrics/task-metrics.js";
import type { WorkerAgent } from "../../worker/agent/worker-agent.js";
import type { Consensus } from "./node-consensus.js";
import { metricsAddress, type NodeParts } from "./node-parts.js";
import type { NodeStatistics } from "./node-statistics.js";
import type { StallWatch } from "../../worker/agent/stall-watch.js";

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
  const check = webPageCheck(config, certificates === undefined);
  const serverOptions = { host, port, text, onError, check, certificates: tlsOptions };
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
  { certificates, disk }: NodeParts,
  metrics: Metrics,
  consensus: Consensus,
  { statistics, agent, stalls }: MetricSources,
): () => Promise<string> {
  const { leadership } = consensus;
  /** Read at the start of each scrape. */
  let depths: TaskDepths | undefined;
  addTaskMetrics(metrics, {
    statistics: statistics.tasks,
    depths: () => depths,
    handles: (type) => leadership.leader?.workers.handles(type) ?? true,
  });
  addCertificateMetric(metrics, () => certificates?.expiresAtMs);
  addRaftMetrics(metrics, consensus, () => disk.freeBytes);
  addNodeMetrics(metrics, consensus, agent, stalls);
  addFitnessMetric(metrics, consensus, () => consensus.fitness.monitor.findings());
  watchProcess();
  return async () => {
    depths = isConfirmedLeader(consensus) ? await readDepths(statistics) : undefined;
    return `${await metrics.text()}\n${await processMetricsText()}`;
  };
}

/** Undefined if Redis is unavailable, fails or hangs. The other metrics are still reported. */
function readDepths({ depths }: NodeStatistics): Promise<TaskDepths | undefined> {
  const timeout = sleep(DEPTHS_TIMEOUT_MS, undefined, { ref: false });
  return Promise.race([depths.read().catch(() => undefined), timeout]);
}
