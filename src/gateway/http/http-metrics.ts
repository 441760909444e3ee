// What a gateway measures of its HTTP calls. Routes are told by their pattern, so that their number is
// bounded whatever clients ask for.
import type { FastifyInstance } from "fastify";
import {
  addCertificateMetric,
  doubling,
  Metrics,
  processMetricsText,
  watchProcess,
} from "../../platform/telemetry/metrics.js";

/** Stands for paths that are no route. */
const NO_ROUTE = "other";

/**
 * Counts what `app` answers from now on; returns what writes it in Prometheus' text format.
 * @param certificateEndsAtMs milliseconds since the epoch; undefined where there is no TLS
 */
export function measureRequests(
  app: FastifyInstance,
  certificateEndsAtMs: () => number | undefined,
): () => Promise<string> {
  const metrics = new Metrics();
  addCertificateMetric(metrics, certificateEndsAtMs);
  const answered = metrics.counter({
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
    doubling(0.001, 14),
  );
  watchProcess();
  app.addHook("onResponse", (request, reply, done) => {
    const { url: route = NO_ROUTE } = request.routeOptions;
    const { method } = request;
    answered.inc({ method, route, code: String(reply.statusCode) });
    duration.observe({ method, route }, reply.elapsedTime / 1_000);
    done();
  });
  return async () => `${await metrics.text()}\n${await processMetricsText()}`;
}
