// Tests that the application's OpenTelemetry is found whichever copy of the API has registered it, and cannot fail a task.
import { context, propagation, trace } from "@opentelemetry/api";
import {
  AlwaysOffSampler,
  ParentBasedSampler,
  type SpanProcessor,
  TraceIdRatioBasedSampler,
} from "@opentelemetry/sdk-trace";
import { afterEach, expect, test, vi } from "vitest";
import {
  activeTrace,
  applicationTracing,
  flushSpans,
} from "../../../src/platform/tracing/application-tracing.js";
import { traceAttempt } from "../../../src/worker/attempts/application-spans.js";
import type { TaskAssignment } from "../../../src/worker/attempts/executor/attempt.js";
import { StopOrder } from "../../../src/worker/attempts/stop-order.js";
import { registerTracing } from "../../support/register-tracing.mjs";

const REGISTRY = Symbol.for("opentelemetry.js.api.1");
const TRACE_ID = "0af7651916cd43dd8448eb211c80319c";
const ASSIGNMENT = { queue: "mail", traceparent: `00-${TRACE_ID}-b7ad6b7169203331-01` };

afterEach(() => {
  for (const api of [context, propagation, trace]) api.disable();
  Reflect.deleteProperty(globalThis, REGISTRY);
});

function register(overrides: Partial<SpanProcessor> = {}): void {
  const processor = { onStart: vi.fn(), onEnd: vi.fn(), forceFlush: vi.fn(), shutdown: vi.fn() };
  registerTracing({ spanProcessors: [{ ...processor, ...overrides }] });
}

/** Runs an attempt that returns its active traceparent. */
function runAttempt() {
  return traceAttempt(ASSIGNMENT as TaskAssignment, new StopOrder(), () =>
    Promise.resolve({ kind: "result", json: activeTrace().traceparent }),
  );
}

test("without OpenTelemetry, an attempt has no span", async () => {
  expect(await runAttempt()).toEqual({ kind: "result", json: "" });
});

test("an older copy of the API can register the provider", async () => {
  const onEnd = vi.fn();
  register({ onEnd });
  Reflect.set(globalThis, REGISTRY, {
    ...(Reflect.get(globalThis, REGISTRY) as object),
    version: "1.4.1",
  });

  expect(await runAttempt()).toMatchObject({ json: expect.stringContaining(TRACE_ID) as string });
  expect(onEnd.mock.calls).toMatchObject([[{ name: "process mail" }]]);
});

test.each([
  [new TraceIdRatioBasedSampler(0.001), true],
  [new ParentBasedSampler({ root: new AlwaysOffSampler() }), true],
  [new AlwaysOffSampler(), false],
])("a provider with %s records spans, and decides about sampling: %s", (sampler, records) => {
  registerTracing({ sampler });
  const unsampled = { traceId: TRACE_ID, spanId: "b7ad6b7169203331", traceFlags: 0 };

  const { traceparent } = context.with(
    trace.setSpanContext(context.active(), unsampled),
    activeTrace,
  );

  expect(applicationTracing()?.recordsSpans).toBe(records);
  expect(traceparent).toBe(records ? `00-${TRACE_ID}-b7ad6b7169203331-00` : "");
});

test("with a provider that records nothing, an attempt stays in its task's sampled trace", async () => {
  registerTracing({ sampler: new AlwaysOffSampler() });

  expect(await runAttempt()).toEqual({ kind: "result", json: ASSIGNMENT.traceparent });
});

test.each(["onStart", "onEnd", "forceFlush"])("a failing %s does not fail a task", async (hook) => {
  const fail = vi.fn(() => {
    throw new Error("broken");
  });
  register({ [hook]: fail });

  expect(await runAttempt()).toMatchObject({ kind: "result" });
  await flushSpans();
  expect(fail).toHaveBeenCalledOnce();
});
