// Registers an application's own OpenTelemetry, which exports to APPLICATION_OTLP_ENDPOINT. It does not use the standard
// variable, because that would also turn on the tracing of a node that loads it.
import { OTLPTraceExporter } from "@opentelemetry/exporter-trace-otlp-http";
import { resourceFromAttributes } from "@opentelemetry/resources";
import { BatchSpanProcessor } from "@opentelemetry/sdk-trace";
import { registerTracing } from "./register-tracing.mjs";

const url = `${process.env["APPLICATION_OTLP_ENDPOINT"] ?? ""}/v1/traces`;

export const provider = registerTracing({
  resource: resourceFromAttributes({ "service.instance.id": "application" }),
  // So that only a flush exports the spans.
  spanProcessors: [
    new BatchSpanProcessor({
      exporter: new OTLPTraceExporter({ url }),
      scheduledDelayMillis: 600_000,
    }),
  ],
});
