// Sets up OpenTelemetry, Sentry and BullMQ for the web server and the worker.
import { context, propagation, trace } from "@opentelemetry/api";
import { AsyncLocalStorageContextManager } from "@opentelemetry/context-async-hooks";
import { W3CTraceContextPropagator } from "@opentelemetry/core";
import { OTLPTraceExporter } from "@opentelemetry/exporter-trace-otlp-http";
import { BatchSpanProcessor, TracerProvider } from "@opentelemetry/sdk-trace";
import * as Sentry from "@sentry/node";
import { setDefaultBackendFactory } from "bullmq";
import { BullMQOtel } from "bullmq-otel";
import { taskmeshBackend } from "taskmesh/bullmq";

const provider = new TracerProvider({
  spanProcessors: [new BatchSpanProcessor({ exporter: new OTLPTraceExporter() })],
});
trace.setGlobalTracerProvider(provider);
context.setGlobalContextManager(new AsyncLocalStorageContextManager());
propagation.setGlobalPropagator(new W3CTraceContextPropagator());

Sentry.init({
  transportOptions: { bufferSize: 2000 },
  integrations: (defaults) => [
    ...defaults.filter(({ name }) => name !== "Dedupe"),
    Sentry.openTelemetryIntegration(),
  ],
});

setDefaultBackendFactory(taskmeshBackend());
export const bullmqOptions = { connection: {}, telemetry: new BullMQOtel({ tracerName: "shop" }) };

/** Finishes the running work on SIGINT or SIGTERM, and then sends the remaining spans and errors. */
export function onShutdown(finishWork) {
  const shutDown = async () => {
    await finishWork();
    await Promise.all([provider.shutdown(), Sentry.close()]);
    process.exit();
  };
  for (const signal of ["SIGINT", "SIGTERM"]) process.once(signal, () => void shutDown());
}
