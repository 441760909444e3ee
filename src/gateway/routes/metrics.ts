// /metrics serves the gateway's metrics, and /metrics/targets lists the nodes, which serve their own.
import type { FastifyInstance } from "fastify";
import { orUndefined } from "../../rpc/calls/mesh-rejection.js";
import { Metrics } from "../../platform/telemetry/metrics.js";
import { MetricsTargets } from "./metrics-targets.js";
import { statisticsEndpoints } from "./statistics.js";
import type { RouteContext } from "./context.js";
import { z } from "zod";
import { routeOf, type Section } from "./endpoint.js";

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
  { directory, mesh, certificates }: RouteContext,
  renderMetrics: () => Promise<string>,
): void {
  app.get(routeOf("getMetrics").url, async (_request, reply) =>
    reply.header("content-type", Metrics.contentType).send(await renderMetrics()),
  );

  // Nodes use TLS if the gateway has a mesh certificate. Prometheus reads the scheme from this label.
  const scheme = certificates?.mesh === undefined ? {} : { __scheme__: "https" };

  const targets = new MetricsTargets({
    records: () => directory.records(),
    members: async () => (await orUndefined(mesh.cluster("short")))?.members,
  });

  app.get(routeOf("listMetricsTargets").url, async () =>
    Array.from(await targets.list(), ([id, address]) => ({
      targets: [address],
      // The id survives a restart; the port may not.
      labels: { instance: id, ...scheme },
    })),
  );
}
