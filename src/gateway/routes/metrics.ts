// /metrics serves the gateway's metrics, and /metrics/targets lists the nodes, which serve their own.
import type { FastifyInstance } from "fastify";
import { readWithoutCounts } from "../overview/read-cluster.js";
import {
  Metrics,
  addCertificateMetric,
  exponentialBuckets,
  processMetricsText,
  watchProcess,
} from "../../platform/telemetry/metrics.js";
import { statisticsEndpoints } from "./statistics.js";
import type { RouteContext } from "./context.js";
import { type MeshCondition, readCondition } from "./mesh-condition.js";
import { z } from "zod";
import { routeOf, type Section } from "./endpoint.js";
import { unavailableProblem } from "../http/problem.js";

export const metricsSection = {
  title: "Measurements",
  description: "Statistics for charts and metrics for Prometheus.",
  endpoints: {
    ...statisticsEndpoints,
    getMetrics: {
      summary: "Read the metrics of this gateway",
      description: "Prometheus text format. Each node serves its own metrics on a separate port.",
      local: true,
      text: { mediaType: "text/plain" },
      handle: "manual",
    },
    listMetricsTargets: {
      summary: "List the nodes' scrape targets",
      description: "For `http_sd_configs` of Prometheus.",
      local: true,
      errors: ["not_ready"],
      response: ({ address, nodeIdSchema }) =>
        z.array(
          z.object({ targets: z.array(address), labels: z.object({ instance: nodeIdSchema }) }),
        ),
      handle: "manual",
    },
  },
} satisfies Section;

/**
 * Adds `GET /metrics`, and `GET /metrics/targets` for Prometheus' http_sd_configs.
 * @param renderMetrics renders the gateway's own metrics
 */
export function metricsRoutes(
  app: FastifyInstance,
  context: RouteContext,
  renderMetrics: () => Promise<string>,
): void {
  const { directory, mesh, certificates } = context;
  app.get(routeOf("getMetrics").url, async (_request, reply) => {
    const texts = await Promise.all([
      readCondition(mesh, context).then(conditionMetricsText),
      renderMetrics(),
    ]);
    return reply.header("content-type", Metrics.contentType).send(texts.join("\n"));
  });

  // Nodes use TLS if the gateway has a mesh certificate. Prometheus reads the scheme from this label.
  const scheme = certificates?.mesh === undefined ? {} : { __scheme__: "https" };

  const targets = new MetricsTargets({
    records: () => directory.records(),
    members: async () => (await readWithoutCounts(mesh))?.members,
  });

  app.get(routeOf("listMetricsTargets").url, async () =>
    Array.from(await targets.list(), ([id, address]) => ({
      targets: [address],
      // The id survives a restart; the port may not.
      labels: { instance: id, ...scheme },
    })),
  );
}

function conditionMetricsText({ report, redis, machineCount }: MeshCondition): Promise<string> {
  const metrics = new Metrics();
  const add = (name: string, help: string, value: number | undefined): void =>
    metrics.gauge({ name, help }, () => value);
  const group = redis.kind === "group" ? redis : undefined;
  add("taskmesh_machines", "Machines that run a node.", machineCount);
  add(
    "taskmesh_survives_machine_loss",
    "1 if the mesh would survive the loss of any one machine, 0 if not. Absent if unknown.",
    { yes: 1, no: 0, unknown: undefined }[report.faultTolerance.survivesMachineLoss],
  );
  add(
    "taskmesh_ready",
    "1 if every machine is fully back, otherwise 0.",
    Number(report.readiness.ready),
  );
  add(
    "taskmesh_redis_replicas",
    "Replicas of Redis that the Sentinels know. Absent without Sentinel.",
    group && Math.max(...group.sentinels.map(({ replicas }) => replicas.length)),
  );
  add(
    "taskmesh_redis_replicas_in_sync",
    "Replicas of Redis that respond and are in sync. Absent without Sentinel.",
    group?.servers.filter(({ role }) => role === "synced-replica").length,
  );
  return metrics.text();
}

// The nodes that Prometheus should scrape. A registry record expires when its node dies or Redis rejects writes.
// Monitoring matters most at those times, so a node stays listed until it leaves the mesh.

interface RegisteredNode {
  readonly id: string;
  /** host:port; undefined if the node serves no metrics. */
  readonly metrics?: string | undefined;
}

export interface TargetSources {
  readonly records: () => readonly RegisteredNode[];
  /** Undefined if no node responds. */
  readonly members: () => Promise<readonly { readonly id: string }[] | undefined>;
}

export class MetricsTargets {
  readonly #sources: TargetSources;
  readonly #addresses = new Map<string, string>();

  constructor(sources: TargetSources) {
    this.#sources = sources;
  }

  /**
   * The metrics address of each node, by ID.
   * @throws HttpProblem 503 if nodes are running but none is registered. After an error, Prometheus keeps its
   *   previous targets.
   */
  async list(): Promise<ReadonlyMap<string, string>> {
    const records = this.#sources.records();
    for (const { id, metrics } of records) {
      if (metrics === undefined) this.#addresses.delete(id);
      else this.#addresses.set(id, metrics);
    }
    const expired = [...this.#addresses].filter(
      ([id]) => !records.some((record) => record.id === id),
    );
    if (records.length > 0 && expired.length === 0) return this.#addresses;

    const members = await this.#sources.members();
    for (const [id, address] of expired) {
      const hasLeft = members?.every((member) => member.id !== id) ?? false;
      // Scraping a reused address under two names would count that node twice.
      if (hasLeft || records.some(({ metrics }) => metrics === address)) this.#addresses.delete(id);
    }
    if (records.length === 0 && this.#addresses.size === 0 && members !== undefined) {
      const detail = "no node is registered in Redis; GET /health reports the cause";
      throw unavailableProblem("not_ready", detail);
    }
    return this.#addresses;
  }
}

// HTTP metrics of the gateway. Routes are labelled by pattern, so that clients cannot increase the cardinality.

/** The label for paths that match no route. */
const NO_ROUTE = "other";

/**
 * Measures the responses of `app`, and returns a function that renders the metrics in Prometheus text format.
 * @param certificateExpiresAtMs milliseconds since the epoch; undefined without TLS
 */
export function measureRequests(
  app: FastifyInstance,
  certificateExpiresAtMs: () => number | undefined,
): () => Promise<string> {
  const metrics = new Metrics();
  addCertificateMetric(metrics, certificateExpiresAtMs);
  const responses = metrics.counter({
    name: "taskmesh_http_requests_total",
    help: "HTTP responses, by status code.",
    labels: ["method", "route", "code"],
  });
  const duration = metrics.histogram(
    {
      name: "taskmesh_http_request_seconds",
      help: "Time from request headers to response, including long polling.",
      labels: ["method", "route"],
    },
    exponentialBuckets(0.001, 14),
  );
  watchProcess();
  app.addHook("onResponse", (request, reply, done) => {
    const { url: route = NO_ROUTE } = request.routeOptions;
    const { method } = request;
    responses.inc({ method, route, code: String(reply.statusCode) });
    duration.observe({ method, route }, reply.elapsedTime / 1_000);
    done();
  });
  return async () => `${await metrics.text()}\n${await processMetricsText()}`;
}
