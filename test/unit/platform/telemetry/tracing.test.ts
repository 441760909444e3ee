// Tests when tracing is enabled and how a traceparent is parsed.
import { describe, expect, test } from "vitest";
import { isTracingEnabled } from "../../../../src/platform/tracing/open-tracing.js";
import {
  attemptContext,
  formatTraceparent,
  isSampled,
  parseTraceparent,
} from "../../../../src/platform/tracing/trace-context.js";

const TRACE = "0af7651916cd43dd8448eb211c80319c";
const SPAN = "b7ad6b7169203331";
const ENDPOINT = "http://127.0.0.1:4318";

test.each([
  [{}, false],
  [{ OTEL_EXPORTER_OTLP_ENDPOINT: "" }, false],
  [{ OTEL_EXPORTER_OTLP_ENDPOINT: ENDPOINT }, true],
  [{ OTEL_EXPORTER_OTLP_TRACES_ENDPOINT: ENDPOINT }, true],
  [{ OTEL_TRACES_EXPORTER: "otlp" }, true],
  [{ OTEL_EXPORTER_OTLP_ENDPOINT: ENDPOINT, OTEL_TRACES_EXPORTER: "none" }, false],
  [{ OTEL_EXPORTER_OTLP_ENDPOINT: ENDPOINT, OTEL_SDK_DISABLED: "true" }, false],
])("with %j tracing is enabled: %s", (env, isEnabled) => {
  expect(isTracingEnabled(env)).toBe(isEnabled);
});

describe("a traceparent", () => {
  test("is parsed and formatted according to the standard", () => {
    const text = `00-${TRACE}-${SPAN}-01`;

    const context = parseTraceparent(text);

    expect(context).toEqual({ traceId: TRACE, spanId: SPAN, traceFlags: 1 });
    expect(context && formatTraceparent(context)).toBe(text);
  });

  test.each([
    "",
    `01-${TRACE}-${SPAN}-01`,
    `00-${"0".repeat(32)}-${SPAN}-01`,
    `00-${TRACE}-${"0".repeat(16)}-01`,
    `00-${TRACE.toUpperCase()}-${SPAN}-01`,
    `00-${TRACE}-${SPAN}-01-more`,
  ])("is rejected if invalid: %j", (text) => {
    expect(parseTraceparent(text)).toBeUndefined();
  });

  test.each([
    [`00-${TRACE}-${SPAN}-01`, true],
    [`00-${TRACE}-${SPAN}-03`, true],
    [`00-${TRACE}-${SPAN}-00`, false],
    [`00-${TRACE}-${SPAN}-02`, false],
    ["", false],
  ])("%j is sampled: %s", (text, expected) => {
    expect(isSampled(text)).toBe(expected);
  });
});

test("every node derives the same span id for an attempt, and a different one for the next", () => {
  const traceparent = `00-${TRACE}-${SPAN}-01`;

  const first = attemptContext(traceparent, "01J", 7);

  expect(first).toMatchObject({ traceId: TRACE, traceFlags: 1 });
  expect(first?.spanId).toMatch(/^[0-9a-f]{16}$/);
  expect(attemptContext(traceparent, "01J", 7)).toEqual(first);
  expect(attemptContext(traceparent, "01J", 8)?.spanId).not.toBe(first?.spanId);
});
