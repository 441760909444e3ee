// Sets up OpenTelemetry as an application does.
import { context, trace } from "@opentelemetry/api";
import { AsyncLocalStorageContextManager } from "@opentelemetry/context-async-hooks";
import { TracerProvider } from "@opentelemetry/sdk-trace";

/** @param {import("@opentelemetry/sdk-trace").TracerProviderOptions} options */
export function registerTracing(options) {
  const provider = new TracerProvider(options);
  trace.setGlobalTracerProvider(provider);
  context.setGlobalContextManager(new AsyncLocalStorageContextManager());
  return provider;
}
