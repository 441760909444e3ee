// HTTP metrics of the gateway. Routes are labelled by pattern, so that clients cannot increase the cardinality.
import type { FastifyInstance } from "fastify";
import {
  addCertificateMetric,
  exponentialBuckets,
  Metrics,
  processMetricsText,
  watchProcess,
} from "../../platform/telemetry/metrics.js";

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
