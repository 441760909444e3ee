// Tests that a node's tracing follows the standard OTEL_* variables.
import { once } from "node:events";
import { createServer, type IncomingMessage } from "node:http";
import { createServer as createHttp2Server } from "node:http2";
import type { AddressInfo, Server } from "node:net";
import { diag, ROOT_CONTEXT, trace, TraceFlags } from "@opentelemetry/api";
import { afterEach, beforeEach, expect, onTestFinished, test, vi } from "vitest";
import { openSdk } from "../../../../src/platform/tracing/sdk.js";
import { OtlpReceiver } from "../../../support/otlp-receiver.js";
import { waitFor } from "../../../support/wait-for.js";

const HOUR_MS = "3600000";
let receiver: OtlpReceiver;

beforeEach(async () => {
  receiver = await OtlpReceiver.start();
});
afterEach(async () => {
  vi.unstubAllEnvs();
  diag.disable();
  await receiver.close();
});

async function open(variables: Record<string, string>) {
  for (const [name, value] of Object.entries({ ...receiver.environment, ...variables }))
    vi.stubEnv(name, value);
  const warn = vi.fn();
  const tracing = await openSdk({ mesh: "shop", instance: "n1" }, { warn });
  onTestFinished(tracing.close);
  return { ...tracing, warn };
}

async function endpointOf(server: Server): Promise<string> {
  await once(server.listen(0, "127.0.0.1"), "listening");
  onTestFinished(() => void server.close());
  return `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
}

function parentWith(traceFlags: TraceFlags) {
  const ids = { traceId: "0af7651916cd43dd8448eb211c80319c", spanId: "b7ad6b7169203331" };
  return trace.setSpanContext(ROOT_CONTEXT, { ...ids, traceFlags, isRemote: true });
}

test.each([
  ["", "", [true, true, false]],
  ["always_on", "", [true, true, true]],
  ["always_off", "", [false, false, false]],
  ["traceidratio", "0", [false, false, false]],
  ["traceidratio", "", [true, true, true]],
  ["parentbased_always_on", "", [true, true, false]],
  ["parentbased_always_off", "", [false, true, false]],
  ["parentbased_traceidratio", "0", [false, true, false]],
])(
  "the sampler %j with %j records a root, and children of a sampled and an unsampled span: %j",
  async (sampler, argument, expected) => {
    const { tracer, warn } = await open({
      OTEL_TRACES_SAMPLER: sampler,
      OTEL_TRACES_SAMPLER_ARG: argument,
    });
    const parents = [ROOT_CONTEXT, parentWith(TraceFlags.SAMPLED), parentWith(TraceFlags.NONE)];

    const spans = parents.map((parent) => tracer.startSpan("send", {}, parent));

    expect(spans.map((span) => span.isRecording())).toEqual(expected);
    expect(warn).not.toHaveBeenCalled();
  },
);

test("a ratio of 0.01 samples about 1% of the traces", async () => {
  const { tracer } = await open({
    OTEL_TRACES_SAMPLER: "parentbased_traceidratio",
    OTEL_TRACES_SAMPLER_ARG: "0.01",
  });

  const spans = Array.from({ length: 20_000 }, () => tracer.startSpan("send"));

  // The standard deviation is 14.
  const sampled = spans.filter((span) => span.isRecording()).length;
  expect(sampled).toBeGreaterThan(100);
  expect(sampled).toBeLessThan(300);
});

test.each([
  ["sometimes", "", "sometimes"],
  ["traceidratio", "10", "between 0 and 1"],
  ["traceidratio", "half", "OTEL_TRACES_SAMPLER_ARG"],
])("the sampler %j with %j is logged, and samples everything", async (sampler, argument, text) => {
  const { tracer, warn } = await open({
    OTEL_TRACES_SAMPLER: sampler,
    OTEL_TRACES_SAMPLER_ARG: argument,
  });

  expect(tracer.startSpan("send").isRecording()).toBe(true);
  expect(JSON.stringify(warn.mock.calls)).toContain(text);
});

test("a full batch is exported before the delay, and spans beyond the queue's size are dropped", async () => {
  const { tracer, close } = await open({
    OTEL_BSP_SCHEDULE_DELAY: HOUR_MS,
    OTEL_BSP_MAX_EXPORT_BATCH_SIZE: "2",
    OTEL_BSP_MAX_QUEUE_SIZE: "4",
  });

  for (let count = 0; count < 20; count++) tracer.startSpan("send").end();

  await waitFor("one batch in flight and a full queue arrive", () => receiver.spans.length >= 6);
  await close();
  expect(receiver.spans).toHaveLength(6);
});

test("spans are cut to their limits, and a limit for spans outranks the general one", async () => {
  const { tracer } = await open({
    OTEL_ATTRIBUTE_VALUE_LENGTH_LIMIT: "3",
    OTEL_ATTRIBUTE_COUNT_LIMIT: "1",
    OTEL_SPAN_ATTRIBUTE_COUNT_LIMIT: "2",
    OTEL_SPAN_EVENT_COUNT_LIMIT: "1",
    OTEL_SPAN_LINK_COUNT_LIMIT: "0",
  });
  const links = [{ context: tracer.startSpan("other").spanContext() }];

  const span = tracer.startSpan("send", { attributes: { a: "abcdef", b: 2, c: 3 }, links });
  span.addEvent("event").addEvent("event").end();

  const received = await waitFor("the span arrives", () => receiver.spans[0]);
  expect(received).toMatchObject({ events: ["event"], links: [] });
  expect(received.attributes).toEqual({ a: "abc", b: 2 });
});

test("the variables for the resource override the defaults", async () => {
  const { tracer } = await open({
    OTEL_SERVICE_NAME: "queue",
    OTEL_RESOURCE_ATTRIBUTES: "service.instance.id=first",
  });

  expect(Reflect.get(tracer.startSpan("send"), "resource")).toMatchObject({
    attributes: {
      "service.name": "queue",
      "service.namespace": "shop",
      "service.instance.id": "first",
    },
  });
});

test.each([
  ["", "application/x-protobuf"],
  ["http/protobuf", "application/x-protobuf"],
  ["http/json", "application/json"],
])("the protocol %j sends %s, with the configured headers", async (protocol, contentType) => {
  const server = createServer((_, response) => response.end());
  const { tracer } = await open({
    OTEL_EXPORTER_OTLP_PROTOCOL: protocol,
    OTEL_EXPORTER_OTLP_TRACES_ENDPOINT: `${await endpointOf(server)}/spans`,
    OTEL_EXPORTER_OTLP_HEADERS: "x-key=secret",
  });

  tracer.startSpan("send").end();

  const [{ url, headers }] = (await once(server, "request")) as [IncomingMessage];
  expect(url).toBe("/spans");
  expect(headers).toMatchObject({ "content-type": contentType, "x-key": "secret" });
});

test('the protocol "grpc" calls the trace service', async () => {
  const server = createHttp2Server((_, response) => {
    response.writeHead(200, { "content-type": "application/grpc", "grpc-status": 12 }).end();
  });
  const { tracer } = await open({
    OTEL_EXPORTER_OTLP_PROTOCOL: "grpc",
    OTEL_EXPORTER_OTLP_ENDPOINT: await endpointOf(server),
  });

  tracer.startSpan("send").end();

  const [{ url }] = (await once(server, "request")) as [IncomingMessage];
  expect(url).toBe("/opentelemetry.proto.collector.trace.v1.TraceService/Export");
});
