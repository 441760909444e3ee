// What is measured: /metrics of this gateway, and where Prometheus finds the nodes, each of which serves its
// own; /statistics, the last hour of the tasks for charts.
import type { FastifyInstance } from "fastify";
import { orUndefined } from "../../rpc/calls/mesh-refusal.js";
import { Metrics } from "../../platform/telemetry/metrics.js";
import { MetricsTargets } from "../metrics-targets.js";
import { statisticsRequestFrom } from "../query-schema.js";
import type { RouteContext } from "../route-context.js";
import { statisticsView } from "../../contract/resources/statistics.js";

/**
 * Adds `GET /metrics`, `GET /metrics/targets` for Prometheus' http_sd_configs, and `GET /statistics`.
 * @param text puts the gateway's own metrics together
 */
export function metricsRoutes(
  app: FastifyInstance,
  { directory, mesh, meshOf, certificates }: RouteContext,
  text: () => Promise<string>,
): void {
  app.get("/metrics", async (_request, reply) =>
    reply.header("content-type", Metrics.contentType).send(await text()),
  );

  // Nodes have TLS where the gateway has a certificate for them; Prometheus goes by this label.
  const scheme = certificates?.mesh === undefined ? {} : { __scheme__: "https" };

  const targets = new MetricsTargets({
    records: () => directory.records(),
    members: async () => (await orUndefined(mesh.cluster("short")))?.members,
  });

  app.get("/metrics/targets", async () =>
    Array.from(await targets.list(), ([id, address]) => ({
      targets: [address],
      // The id survives a restart; the port may not.
      labels: { instance: id, ...scheme },
    })),
  );

  app.get("/statistics", async (request) =>
    statisticsView(await meshOf(request).statistics(statisticsRequestFrom(request.query))),
  );
}
