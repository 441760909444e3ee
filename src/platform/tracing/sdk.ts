// OpenTelemetry's SDK, set up by its own variables: where spans go, how many are sampled, what they say of
// their process.
import { AsyncLocalStorage } from "node:async_hooks";
import { diag, DiagLogLevel } from "@opentelemetry/api";
import {
  defaultResource,
  detectResources,
  envDetector,
  type Resource,
  resourceFromAttributes,
} from "@opentelemetry/resources";
import {
  AlwaysOffSampler,
  BatchSpanProcessor,
  type IdGenerator,
  NodeTracerProvider,
  ParentBasedSampler,
  RandomIdGenerator,
  type ReadableSpan,
  type SpanExporter,
  type TracerConfig,
} from "@opentelemetry/sdk-trace-node";
import type { Logger } from "../telemetry/logger.js";
import type { Tracing, TracingSubject } from "./tracing.js";

/** A collector that does not answer must not hold up the end of a process. */
const CLOSE_MS = 1_000;
const COMPLAINT_MS = 60_000;
const SCOPE = "taskmesh";

/** The SDK of a node's or a gateway's own process. */
export async function openSdk(
  subject: TracingSubject,
  logger: Pick<Logger, "warn">,
): Promise<Tracing> {
  complainTo(logger);
  const ids = new ChosenIds();
  const provider = await createProvider(subject, { idGenerator: ids });
  return {
    tracer: provider.getTracer(SCOPE),
    chooseId: (spanId) => ids.choose(spanId),
    close: () => closeWithin(provider, CLOSE_MS),
  };
}

/**
 * The SDK where the user's code runs, made known to that code: its spans go the same way, unless it has
 * set up an SDK of its own, which then gets them all.
 *
 * @returns the functions that send what has not been sent: now; and for the last time, for up to a second
 */
export async function registerSdk(
  subject: TracingSubject,
): Promise<{ readonly flush: () => void; readonly close: () => Promise<void> }> {
  // Whether a task is traced was decided when it was submitted.
  const sampler = new ParentBasedSampler({ root: new AlwaysOffSampler() });
  const provider = await createProvider(subject, { sampler });
  provider.register();
  return {
    flush: () => void provider.forceFlush().catch(() => undefined),
    close: () => closeWithin(provider, CLOSE_MS),
  };
}

async function createProvider(
  subject: TracingSubject,
  config: TracerConfig,
): Promise<NodeTracerProvider> {
  const processor = new DetachedProcessor(await createExporter(process.env));
  const resource = resourceOf(subject);
  return new NodeTracerProvider({ ...config, resource, spanProcessors: [processor] });
}

/** The exporter reads its address, headers, certificates and bounds in the environment by itself. */
async function createExporter(env: NodeJS.ProcessEnv): Promise<SpanExporter> {
  const protocol = env["OTEL_EXPORTER_OTLP_TRACES_PROTOCOL"] || env["OTEL_EXPORTER_OTLP_PROTOCOL"];
  switch (protocol) {
    case "grpc": {
      const { OTLPTraceExporter } = await import("@opentelemetry/exporter-trace-otlp-grpc");
      return new OTLPTraceExporter();
    }
    case "http/json": {
      const { OTLPTraceExporter } = await import("@opentelemetry/exporter-trace-otlp-http");
      return new OTLPTraceExporter();
    }
    default: {
      const { OTLPTraceExporter } = await import("@opentelemetry/exporter-trace-otlp-proto");
      return new OTLPTraceExporter();
    }
  }
}

/** What OTEL_SERVICE_NAME and OTEL_RESOURCE_ATTRIBUTES say wins. */
function resourceOf({ mesh, instance }: TracingSubject): Resource {
  const own = resourceFromAttributes({
    "service.name": SCOPE,
    "service.namespace": mesh,
    "service.instance.id": instance,
  });
  return defaultResource()
    .merge(own)
    .merge(detectResources({ detectors: [envDetector] }));
}

/** Random ids, but for the spans of attempts. */
class ChosenIds implements IdGenerator {
  readonly #random = new RandomIdGenerator();
  #chosen: string | undefined;

  choose(spanId: string): void {
    this.#chosen = spanId;
  }

  generateTraceId(): string {
    return this.#random.generateTraceId();
  }

  generateSpanId(): string {
    const chosen = this.#chosen;
    this.#chosen = undefined;
    return chosen ?? this.#random.generateSpanId();
  }
}

/** Timers and connections of the export belong to no attempt, whoever's span it was that began them. */
class DetachedProcessor extends BatchSpanProcessor {
  readonly #outside = AsyncLocalStorage.snapshot();

  override onEnd(span: ReadableSpan): void {
    this.#outside(() => super.onEnd(span));
  }
}

/** Wrong variables, spans that were dropped, a collector that does not answer: the same not twice a minute. */
function complainTo(logger: Pick<Logger, "warn">): void {
  const said = new Set<string>();
  const complain = (reason: string): void => {
    if (said.has(reason)) return;
    if (said.size === 0) setTimeout(() => said.clear(), COMPLAINT_MS).unref();
    said.add(reason);
    logger.warn({ reason }, "OpenTelemetry reported a problem");
  };
  const ignore = (): void => undefined;
  const own = { error: complain, warn: complain, info: ignore, debug: ignore, verbose: ignore };
  diag.setLogger(own, { logLevel: DiagLogLevel.WARN, suppressOverrideMessage: true });
}

async function closeWithin(provider: NodeTracerProvider, boundMs: number): Promise<void> {
  let timer: NodeJS.Timeout | undefined;
  const bound = new Promise<void>((resolve) => (timer = setTimeout(resolve, boundMs)));
  // What could not be sent has been complained about.
  await Promise.race([provider.shutdown().catch(() => undefined), bound]);
  clearTimeout(timer);
}
