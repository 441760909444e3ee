// How long the certificate of a process is valid still, for nodes and gateways alike.
import type { Metrics } from "./metrics.js";

/** @param endsAtMs milliseconds since the epoch; undefined where there is no TLS */
export function addCertificateMetric(metrics: Metrics, endsAtMs: () => number | undefined): void {
  metrics.gauge(
    {
      name: "taskmesh_certificate_remaining_seconds",
      help: "Time until this process's certificate or its CA expires.",
    },
    () => {
      const atMs = endsAtMs();
      return atMs === undefined ? undefined : Math.round((atMs - Date.now()) / 1_000);
    },
  );
}
