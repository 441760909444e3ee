// Reads the standard variables for sampling, batching and span limits. The OpenTelemetry SDK takes these settings only
// as options, whereas its exporters and resource detectors read the environment themselves.
import { diag } from "@opentelemetry/api";
import { getNumberFromEnv, getStringFromEnv } from "@opentelemetry/core";
import {
  AlwaysOffSampler,
  AlwaysOnSampler,
  type BatchSpanProcessorOptions,
  ParentBasedSampler,
  type Sampler,
  type SpanLimits,
  TraceIdRatioBasedSampler,
} from "@opentelemetry/sdk-trace";

/** As the standard requires, an invalid value is logged and the default applies. */
export function configuredSampler(): Sampler {
  const name = getStringFromEnv("OTEL_TRACES_SAMPLER") ?? "parentbased_always_on";
  switch (name.trim().toLowerCase()) {
    case "always_on":
      return new AlwaysOnSampler();
    case "always_off":
      return new AlwaysOffSampler();
    case "traceidratio":
      return ratioSampler();
    case "parentbased_always_on":
      return new ParentBasedSampler({ root: new AlwaysOnSampler() });
    case "parentbased_always_off":
      return new ParentBasedSampler({ root: new AlwaysOffSampler() });
    case "parentbased_traceidratio":
      return new ParentBasedSampler({ root: ratioSampler() });
    default:
      diag.warn(`OTEL_TRACES_SAMPLER "${name}" is not supported; using parentbased_always_on`);
      return new ParentBasedSampler({ root: new AlwaysOnSampler() });
  }
}

function ratioSampler(): Sampler {
  const ratio = getNumberFromEnv("OTEL_TRACES_SAMPLER_ARG") ?? 1;
  if (ratio >= 0 && ratio <= 1) return new TraceIdRatioBasedSampler(ratio);
  diag.warn(`OTEL_TRACES_SAMPLER_ARG must be between 0 and 1, not ${ratio}; using 1`);
  return new TraceIdRatioBasedSampler(1);
}

export function configuredBatching(): Omit<BatchSpanProcessorOptions, "exporter"> {
  return numbersFrom({
    scheduledDelayMillis: ["OTEL_BSP_SCHEDULE_DELAY"],
    exportTimeoutMillis: ["OTEL_BSP_EXPORT_TIMEOUT"],
    maxQueueSize: ["OTEL_BSP_MAX_QUEUE_SIZE"],
    maxExportBatchSize: ["OTEL_BSP_MAX_EXPORT_BATCH_SIZE"],
  });
}

export function configuredSpanLimits(): SpanLimits {
  return numbersFrom({
    attributeValueLengthLimit: [
      "OTEL_SPAN_ATTRIBUTE_VALUE_LENGTH_LIMIT",
      "OTEL_ATTRIBUTE_VALUE_LENGTH_LIMIT",
    ],
    attributeCountLimit: ["OTEL_SPAN_ATTRIBUTE_COUNT_LIMIT", "OTEL_ATTRIBUTE_COUNT_LIMIT"],
    eventCountLimit: ["OTEL_SPAN_EVENT_COUNT_LIMIT"],
    linkCountLimit: ["OTEL_SPAN_LINK_COUNT_LIMIT"],
    attributePerEventCountLimit: ["OTEL_SPAN_ATTRIBUTE_PER_EVENT_COUNT_LIMIT"],
    attributePerLinkCountLimit: ["OTEL_SPAN_ATTRIBUTE_PER_LINK_COUNT_LIMIT"],
  });
}

/** Gives each option the value of the first of its variables that is set, and omits it if none is. */
function numbersFrom<Option extends string>(
  variables: Record<Option, readonly string[]>,
): Partial<Record<Option, number>> {
  const options: Partial<Record<Option, number>> = {};
  for (const option of Object.keys(variables) as Option[]) {
    const value = variables[option].map(getNumberFromEnv).find((found) => found !== undefined);
    if (value !== undefined) options[option] = value;
  }
  return options;
}
