// Sets up the OpenTelemetry SDK. Its standard variables configure the exporter, sampling and resource
// attributes.
import { AsyncLocalStorage } from "node:async_hooks";
import { realpath } from "node:fs/promises";
import { createRequire, Module } from "node:module";
import { context, diag, DiagLogLevel, propagation, trace } from "@opentelemetry/api";
import { AsyncLocalStorageContextManager } from "@opentelemetry/context-async-hooks";
import {
  CompositePropagator,
  W3CBaggagePropagator,
  W3CTraceContextPropagator,
} from "@opentelemetry/core";
import {
  defaultResource,
  detectResources,
  type Resource,
  resourceAttributesEnvDetector,
  resourceFromAttributes,
  serviceNameEnvDetector,
} from "@opentelemetry/resources";
import {
  AlwaysOffSampler,
  BatchSpanProcessor,
  type IdGenerator,
  ParentBasedSampler,
  RandomIdGenerator,
  type ReadableSpan,
  type SpanExporter,
  TracerProvider,
  type TracerProviderOptions,
} from "@opentelemetry/sdk-trace";
import type { Logger } from "../telemetry/logger.js";
import { hasTracerProvider, registerForEveryCopy } from "./application-tracing.js";
import { configuredBatching, configuredSampler, configuredSpanLimits } from "./sdk-settings.js";
import type { Tracing, TracingSubject } from "./tracing.js";

/** An unresponsive collector must not delay process exit. */
const CLOSE_TIMEOUT_MS = 1_000;
const WARNING_INTERVAL_MS = 60_000;
const SCOPE = "taskmesh";
const API = "@opentelemetry/api";

/** A copy of the API, before a provider is registered. */
interface Api {
  readonly trace: { getTracerProvider(): { setDelegate(provider: TracerProvider): void } };
}

/** Sets up the SDK for a node or gateway process. */
export async function openSdk(
  subject: TracingSubject,
  logger: Pick<Logger, "warn">,
): Promise<Tracing> {
  forwardDiagnostics(logger);
  // IDs are random, except for attempt spans.
  const random = new RandomIdGenerator();
  let nextSpanId: string | undefined;
  const idGenerator: IdGenerator = {
    generateTraceId: () => random.generateTraceId(),
    generateSpanId: () => {
      const spanId = nextSpanId ?? random.generateSpanId();
      nextSpanId = undefined;
      return spanId;
    },
  };
  const provider = await createProvider(subject, { idGenerator, sampler: configuredSampler() });
  return {
    tracer: provider.getTracer(SCOPE),
    setNextSpanId: (spanId) => (nextSpanId = spanId),
    close: () => closeWithin(provider, CLOSE_TIMEOUT_MS),
  };
}

/** Registers the SDK globally for user code. If that code has registered its own SDK, all spans go to that one. */
export async function registerSdk(
  subject: TracingSubject,
  userModule: string | undefined,
): Promise<void> {
  // The sampling decision was made when the task was submitted.
  const sampler = new ParentBasedSampler({ root: new AlwaysOffSampler() });
  const provider = await createProvider(subject, { sampler });
  if (hasTracerProvider()) {
    // This adds only what is missing, such as a context manager.
    registerGlobally(provider);
    return;
  }
  // A tracer that was created while the module loaded waits for the provider of its own copy of the API.
  for (const copy of await apiCopiesOf(userModule))
    copy.trace.getTracerProvider().setDelegate(provider);
  registerForEveryCopy(() => registerGlobally(provider));
}

/** The API keeps whichever of these is already registered. */
function registerGlobally(provider: TracerProvider): void {
  trace.setGlobalTracerProvider(provider);
  context.setGlobalContextManager(new AsyncLocalStorageContextManager());
  const propagators = [new W3CTraceContextPropagator(), new W3CBaggagePropagator()];
  propagation.setGlobalPropagator(new CompositePropagator({ propagators }));
}

/** What that module gets from `require` and from `import`. Since version 1.10, these are separate copies. */
async function apiCopiesOf(userModule: string | undefined): Promise<Api[]> {
  if (userModule === undefined) return [];
  try {
    const file = await realpath(userModule);
    // This is the only way to import on behalf of another file that needs no experimental feature.
    const importer = new Module(file) as Module & { _compile(code: string, file: string): void };
    importer._compile(`module.exports = import("${API}")`, file);
    return [await (importer.exports as Promise<Api>), createRequire(file)(API) as Api];
  } catch {
    // The module does not use the API.
    return [];
  }
}

async function createProvider(
  subject: TracingSubject,
  options: TracerProviderOptions,
): Promise<TracerProvider> {
  const { OTLPTraceExporter } = await importExporter(process.env);
  const processor = new DetachedProcessor({
    exporter: new OTLPTraceExporter(),
    ...configuredBatching(),
  });
  return new TracerProvider({
    ...options,
    resource: resourceOf(subject),
    spanLimits: configuredSpanLimits(),
    spanProcessors: [processor],
  });
}

/** The exporter reads its endpoint, headers, certificates and limits from the environment. */
function importExporter(
  env: NodeJS.ProcessEnv,
): Promise<{ OTLPTraceExporter: new () => SpanExporter }> {
  const protocol = env["OTEL_EXPORTER_OTLP_TRACES_PROTOCOL"] || env["OTEL_EXPORTER_OTLP_PROTOCOL"];
  switch (protocol) {
    case "grpc":
      return import("@opentelemetry/exporter-trace-otlp-grpc");
    case "http/json":
      return import("@opentelemetry/exporter-trace-otlp-http");
    default:
      return import("@opentelemetry/exporter-trace-otlp-proto");
  }
}

/** OTEL_SERVICE_NAME and OTEL_RESOURCE_ATTRIBUTES take precedence. */
function resourceOf({ mesh, instance }: TracingSubject): Resource {
  const serviceResource = resourceFromAttributes({
    "service.name": SCOPE,
    "service.namespace": mesh,
    "service.instance.id": instance,
  });
  return defaultResource()
    .merge(serviceResource)
    .merge(detectResources({ detectors: [resourceAttributesEnvDetector, serviceNameEnvDetector] }));
}

/**
 * Runs exports outside the current async context, so that their timers and connections are not attributed to an
 * attempt.
 */
class DetachedProcessor extends BatchSpanProcessor {
  readonly #runDetached = AsyncLocalStorage.snapshot();

  override onEnd(span: ReadableSpan): void {
    this.#runDetached(() => super.onEnd(span));
  }
}

/**
 * Logs SDK problems, such as invalid variables, dropped spans or an unresponsive collector. Each message is
 * logged at most once a minute.
 */
function forwardDiagnostics(logger: Pick<Logger, "warn">): void {
  const loggedReasons = new Set<string>();
  const warnOnce = (reason: string): void => {
    if (loggedReasons.has(reason)) return;
    if (loggedReasons.size === 0)
      setTimeout(() => loggedReasons.clear(), WARNING_INTERVAL_MS).unref();
    loggedReasons.add(reason);
    logger.warn({ reason }, "OpenTelemetry reported a problem");
  };
  const ignore = (): void => undefined;
  const diagLogger = {
    error: warnOnce,
    warn: warnOnce,
    info: ignore,
    debug: ignore,
    verbose: ignore,
  };
  diag.setLogger(diagLogger, { logLevel: DiagLogLevel.WARN, suppressOverrideMessage: true });
}

async function closeWithin(provider: TracerProvider, timeoutMs: number): Promise<void> {
  let timer: NodeJS.Timeout | undefined;
  const timeout = new Promise<void>((resolve) => (timer = setTimeout(resolve, timeoutMs)));
  // Export failures have already been logged.
  await Promise.race([provider.shutdown().catch(() => undefined), timeout]);
  clearTimeout(timer);
}
