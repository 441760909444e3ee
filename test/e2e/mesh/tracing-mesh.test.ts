// Tests which tasks are traced and which spans their traces contain, using a real mesh and an OTLP receiver.
import { Metadata } from "@grpc/grpc-js";
import { fileURLToPath } from "node:url";
import { afterAll, beforeAll, expect, test, vi } from "vitest";
import { SubmitTaskRequest } from "../../../src/gen/mesh/v1/task_service.js";
import type { TaskView } from "../../support/mesh-http.js";
import { renderTree, OtlpReceiver, type ReceivedSpan } from "../../support/otlp-receiver.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { waitFor } from "../../support/wait-for.js";

const handlers = fileURLToPath(new URL("../../support/traced-handlers.mjs", import.meta.url));
const CLIENT_SPAN = "b7ad6b7169203331";

let receiver: OtlpReceiver;
let mesh: TestMesh;
let traceCount = 0;

beforeAll(async () => {
  receiver = await OtlpReceiver.start();
  // Trace only if the caller asks for it.
  vi.stubEnv("OTEL_TRACES_SAMPLER", "parentbased_always_off");
  for (const [name, value] of Object.entries(receiver.environment)) vi.stubEnv(name, value);
  mesh = await startMesh({ nodes: 1 });
  const worker = { ...mesh.config.worker, handlers };
  await mesh.stopNode("n1");
  await mesh.startNode("n1", { worker });
  await mesh.ready(1);
}, 120_000);
afterAll(async () => {
  vi.unstubAllEnvs();
  await mesh.close();
  await receiver.close();
});

function newTrace(flags = "01"): { readonly traceId: string; readonly traceparent: string } {
  traceCount += 1;
  const traceId = String(traceCount).padStart(32, "a");
  return { traceId, traceparent: `00-${traceId}-${CLIENT_SPAN}-${flags}` };
}

async function runTask(type: string, traceparent?: string): Promise<TaskView> {
  const backoff = { type: "fixed", delayMs: 1, jitter: 0 };
  const headers = traceparent === undefined ? {} : { traceparent };
  const { body } = await mesh.http.call<TaskView>("POST", "/tasks", { type, backoff }, headers);
  return mesh.http.waitUntilFinished(body.id);
}

/** Waits until the trace has `count` spans with this name, and returns all its spans. */
function waitForSpans(traceId: string, name: string, count = 1): Promise<readonly ReceivedSpan[]> {
  return waitFor(`the trace has ${count} spans named ${name}`, () => {
    const spans = receiver.of(traceId);
    return spans.filter((span) => span.name === name).length >= count && spans;
  });
}

test.each(["charge", "charge-apart"])(
  "the spans of the handler %s nest in its attempt",
  async (type) => {
    const { traceId, traceparent } = newTrace();

    await runTask(type, traceparent);
    await waitForSpans(traceId, "charge card");
    const spans = await waitForSpans(traceId, "process default");

    const processing = spans.filter(({ name }) => /^(process|handle|charge)/.test(name));
    expect(renderTree(processing, ({ name }) => name)).toEqual([
      "process default",
      `  handle ${type}`,
      "    charge card",
    ]);
  },
);

test("an attempt that follows a failed one links to it", async () => {
  const { traceId, traceparent } = newTrace();

  await runTask("charge-again", traceparent);
  const spans = await waitForSpans(traceId, "process default", 2);

  const [first, second] = spans.filter(({ name }) => name === "process default");
  expect(first).toMatchObject({ isError: true, links: [] });
  expect(first?.attributes).toMatchObject({
    "error.type": "RangeError",
    "taskmesh.attempt.outcome": "failed",
  });
  expect(second).toMatchObject({
    isError: false,
    links: [{ traceId, spanId: first?.spanId }],
  });
});

test("Raft and Redis spans carry the term and index, up to the apply of the finish", async () => {
  const { traceId, traceparent } = newTrace();

  const { fence } = await runTask("charge", traceparent);
  const isFinish = ({ attributes }: ReceivedSpan): boolean =>
    String(attributes["taskmesh.commands"]).includes("finish");
  const spans = await waitFor("the finish command has its Raft and Redis spans", () => {
    const found = receiver.of(traceId);
    return found.filter(isFinish).length === 3 && found;
  });

  const { term } = (await mesh.http.cluster()).leader ?? {};
  const assignmentSpans = spans.filter(
    ({ attributes }) => attributes["taskmesh.raft.index"] === fence,
  );
  expect(assignmentSpans.map(({ name }) => name).sort()).toEqual([
    "raft commit",
    "raft persist",
    "redis apply",
  ]);
  for (const { attributes } of assignmentSpans) {
    expect(attributes["taskmesh.raft.term"]).toBe(term);
    expect(attributes["taskmesh.commands"]).toContain("assign");
  }
});

test("a gRPC client propagates its trace context in metadata", async () => {
  const { traceId, traceparent } = newTrace();
  const metadata = new Metadata();
  metadata.set("traceparent", traceparent);
  metadata.set("tracestate", "vendor=1");
  const request = { ...SubmitTaskRequest.decode(new Uint8Array()), type: "charge" };

  await new Promise<void>((resolve, reject) => {
    mesh.at("n1").tasks.submitTask(request, metadata, (error) => {
      if (error === null) resolve();
      else reject(error);
    });
  });
  await waitForSpans(traceId, "process default");
  const spans = await waitForSpans(traceId, "mesh.v1.TaskService/SubmitTask");

  expect(renderTree(spans, ({ name }) => name).slice(0, 2)).toEqual([
    "mesh.v1.TaskService/SubmitTask",
    "  send default",
  ]);
  expect(spans.find(({ kind }) => kind === 2)).toMatchObject({ parentSpanId: CLIENT_SPAN });
  expect(new Set(spans.map(({ traceState }) => traceState))).toEqual(new Set(["vendor=1"]));
});

test("an unsampled task has no spans, but its handler propagates the client's trace context", async () => {
  const unsampled = newTrace("00");
  const { result } = await runTask("charge", unsampled.traceparent);
  await runTask("charge");
  const sampled = newTrace();
  await runTask("charge", sampled.traceparent);
  await waitForSpans(sampled.traceId, "process default");

  const traceIds = new Set(receiver.spans.map(({ traceId }) => traceId));
  expect([...traceIds].every((traceId) => /^a+\d+$/.test(traceId))).toBe(true);
  expect(receiver.of(unsampled.traceId)).toEqual([]);
  expect(result).toEqual({
    traceparent: expect.stringMatching(new RegExp(`^00-${unsampled.traceId}-.*-00$`)) as string,
  });
});

test.each(["charge", "charge-apart"])(
  "tracestate reaches every span and the outgoing calls of %s",
  async (type) => {
    const { traceId, traceparent } = newTrace();
    const headers = {
      traceparent,
      tracestate: `rojo=00f0, not valid,long=${"x".repeat(600)},congo=t61`,
    };
    const tracestate = "rojo=00f0,congo=t61";

    const { body } = await mesh.http.call<TaskView>("POST", "/tasks", { type }, headers);

    expect((await mesh.http.waitUntilFinished(body.id)).result).toMatchObject({ tracestate });
    for (const name of ["send default", "raft commit", "charge card"])
      await waitForSpans(traceId, name);
    const spans = await waitForSpans(traceId, "process default");
    expect(new Set(spans.map(({ traceState }) => traceState))).toEqual(new Set([tracestate]));
  },
);
