// Enables tracing based on the standard OpenTelemetry variables. If tracing is off, OpenTelemetry is not
// loaded.
import type { Logger } from "../telemetry/logger.js";
import type { Tracing, TracingSubject } from "./tracing.js";

type Environment = Readonly<Record<string, string | undefined>>;

/** Tracing is on if an OTLP exporter or endpoint is configured and no variable disables it. */
export function isTracingEnabled(env: Environment): boolean {
  if (env["OTEL_SDK_DISABLED"]?.trim().toLowerCase() === "true") return false;
  const exporter = env["OTEL_TRACES_EXPORTER"]?.trim() ?? "";
  if (exporter !== "") return exporter.split(",").some((name) => name.trim() === "otlp");
  const endpoint = env["OTEL_EXPORTER_OTLP_TRACES_ENDPOINT"] || env["OTEL_EXPORTER_OTLP_ENDPOINT"];
  return endpoint !== undefined && endpoint !== "";
}

/** Undefined if tracing is off. */
export async function openTracing(
  subject: TracingSubject,
  logger: Pick<Logger, "warn">,
): Promise<Tracing | undefined> {
  if (!isTracingEnabled(process.env)) return undefined;
  const { openSdk } = await import("./sdk.js");
  return openSdk(subject, logger);
}
