// Tests the spans of an application's own OpenTelemetry, on a mesh without tracing and on one with it.
import { AsyncLocalStorage } from "node:async_hooks";
import { randomBytes } from "node:crypto";
import { cpSync, globSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { fileURLToPath } from "node:url";
import { context, ROOT_CONTEXT, trace } from "@opentelemetry/api";
import { TraceState } from "@opentelemetry/core";
import type { TracerProvider } from "@opentelemetry/sdk-trace";
import pg from "pg";
import { type Client, connect } from "taskmesh/client";
import { createOutbox, OUTBOX_SQL, startRelay } from "taskmesh/outbox";
import { createWorker, type Handler, workflow } from "taskmesh/worker";
import { afterAll, beforeAll, describe, expect, onTestFinished, test, vi } from "vitest";
import { hasPostgres, startPostgres } from "../../../../bench/systems/postgres.js";
import { packageRoot } from "../../../support/built-cli.js";
import { MeshProcess } from "../../../support/mesh-process.js";
import { OtlpReceiver, type ReceivedSpan, renderTree } from "../../../support/otlp-receiver.js";

const THREAD_HANDLERS = fileURLToPath(new URL("traced-thread.mjs", import.meta.url));
const CONSUMER = 5;
const SUBMITTER_SPAN_ID = "b7ad6b7169203331";
const tracer = trace.getTracer("shop");
const query = (name = "query"): void => tracer.startSpan(name).end();
const newTraceId = (): string => randomBytes(16).toString("hex");

let receiver: OtlpReceiver;
let provider: TracerProvider;

beforeAll(async () => {
  receiver = await OtlpReceiver.start();
  process.env["APPLICATION_OTLP_ENDPOINT"] = receiver.environment["OTEL_EXPORTER_OTLP_ENDPOINT"];
  ({ provider } = await import("../../../support/own-tracing.mjs"));
});
afterAll(async () => {
  await provider.shutdown();
  trace.disable();
  context.disable();
  await receiver.close();
});

/** Runs `code` in the span `request` of a new trace, and returns the trace's ID. */
async function inRequest(code: () => Promise<unknown>, traceFlags = 1): Promise<string> {
  const traceId = newTraceId();
  const traceState = new TraceState("shop=7");
  const caller = { traceId, spanId: SUBMITTER_SPAN_ID, traceFlags, traceState, isRemote: true };
  const parent = trace.setSpanContext(ROOT_CONTEXT, caller);
  await tracer.startActiveSpan("request", {}, parent, (span) => code().finally(() => span.end()));
  return traceId;
}

function lineOf({ name, attributes, isError }: ReceivedSpan): string {
  const outcome = attributes["taskmesh.attempt.outcome"];
  const error = isError ? attributes["error.type"] : undefined;
  return [name, outcome, error].filter(Boolean).join(" ");
}

/** Waits for a trace to have this tree. It omits the spans of log entries and of calls. */
async function expectTree(traceId: string, tree: readonly string[]): Promise<void> {
  const render = async (): Promise<string[]> => {
    await provider.forceFlush();
    const spans = receiver.of(traceId).filter(({ name }) => !/^(raft|redis|mesh\.v1)/.test(name));
    return renderTree(spans, lineOf);
  };
  await expect.poll(render, { timeout: 30_000 }).toEqual(tree);
}

function useMesh(isTraced: boolean) {
  let mesh: MeshProcess;
  let client: Client;
  beforeAll(async () => {
    const config = { worker: { handlers: THREAD_HANDLERS } };
    mesh = await MeshProcess.start({ nodes: 1, config, env: isTraced ? receiver.environment : {} });
    client = await connect({ gateway: mesh.http.url, timeoutMs: 60_000 });
  }, 120_000);
  afterAll(async () => {
    await client.close();
    await mesh.close();
  });
  return {
    mesh: () => mesh,
    client: () => client,
    run: async (...args: Parameters<Client["submit"]>) =>
      client.wait((await client.submit(...args)).id),
    startWorker: async (handlers: Record<string, Handler>, concurrency = 10) => {
      const worker = createWorker({ gateway: mesh.http.url, handlers, concurrency, log: vi.fn() });
      onTestFinished(() => worker.stop());
      await worker.start();
      return worker;
    },
  };
}

/** A workflow with a step, a suspension, a child and a retry. */
const ORDER_HANDLERS: Record<string, Handler> = {
  order: async ({ attempt }, ctx) => {
    await ctx.step("reserve", () => query());
    if (attempt === 1) throw new RangeError("no stock");
    await ctx.sleep("pause", 1_500);
    await ctx.step("notify", () => ctx.submit("mail", null, { queue: "mail" }));
  },
  mail: () => query(),
};
const RETRY_SOON = { backoff: { type: "fixed", delayMs: 1 } } as const;

describe("on a mesh without tracing", () => {
  const { mesh, client, run, startWorker } = useMesh(false);

  test("retries, resumed attempts, steps and children continue the request's trace", async () => {
    await startWorker(ORDER_HANDLERS);
    let id = "";

    const traceId = await inRequest(async () => ({ id } = await run("order", null, RETRY_SOON)));

    await expectTree(traceId, [
      "request",
      "  process default failed RangeError",
      "    step reserve",
      "      query",
      "  process default suspended",
      "  process default completed",
      "    step notify",
      "      process mail completed",
      "        query",
    ]);
    const spans = receiver.of(traceId);
    expect(new Set(spans.map(({ traceState }) => traceState))).toEqual(new Set(["shop=7"]));
    expect(spans.find(({ name }) => name === "process default")).toMatchObject({
      kind: CONSUMER,
      events: ["exception"],
      attributes: {
        "messaging.system": "taskmesh",
        "messaging.operation.type": "process",
        "messaging.operation.name": "process",
        "messaging.destination.name": "default",
        "messaging.message.id": id,
        "taskmesh.task.type": "order",
        "taskmesh.attempt": 1,
      },
    });
  });

  test("each try of a step has a span, and invoked and submitted tasks nest under the attempt", async () => {
    const charge = vi.fn().mockRejectedValueOnce(new TypeError("declined"));
    const pay: Handler = workflow(async (_, ctx) => {
      await ctx.step("charge", charge, { maxAttempts: 2, ...RETRY_SOON });
      await ctx.invoke("receipt", null, { queue: "invoked" });
    });
    const receipt: Handler = () => run("audit", null, { queue: "submitted" }).then(() => null);
    await startWorker({ pay, receipt, audit: () => query() });

    const traceId = await inRequest(() => run("pay", null));

    await provider.forceFlush();
    const tree = renderTree(receiver.of(traceId), lineOf);
    // The workflow is suspended if its child is slow.
    expect(tree.filter((line) => !line.includes("process default"))).toEqual([
      "request",
      "    step charge TypeError",
      "    step charge",
      "    process invoked completed",
      "      process submitted completed",
      "        query",
    ]);
  });

  test("concurrent submissions keep their own traces", async () => {
    await startWorker({ echo: ({ data }) => query(String(data)) });
    const names = Array.from({ length: 30 }, (_, index) => `query ${index}`);

    const traceIds = await Promise.all(names.map((name) => inRequest(() => run("echo", name))));

    for (const [index, traceId] of traceIds.entries())
      await expectTree(traceId, ["request", "  process default completed", `    ${names[index]}`]);
  });

  test("an attempt inherits no context from the caller of start, or from the previous task", async () => {
    const user = new AsyncLocalStorage<unknown>();
    const seen: { traceId: string | undefined; user: unknown }[] = [];
    const inspect: Handler = ({ id }) => {
      seen.push({ traceId: trace.getActiveSpan()?.spanContext().traceId, user: user.getStore() });
      user.enterWith(id);
    };
    const startTraceId = await inRequest(() => startWorker({ inspect }, 1));

    await Promise.all(Array.from({ length: 30 }, () => run("inspect", null)));

    expect(new Set([startTraceId, ...seen.map(({ traceId }) => traceId)]).size).toBe(31);
    expect(seen.filter((one) => one.user !== undefined)).toEqual([]);
  });

  test("an unsampled trace reaches the children, and has no spans", async () => {
    const seen: unknown[] = [];
    const child = (): void => void seen.push(trace.getActiveSpan()?.spanContext());
    await startWorker({ quiet: workflow((_, ctx) => ctx.invoke("child")), child });

    const traceId = await inRequest(() => run("quiet", null), 0);

    expect(seen).toMatchObject([{ traceId, traceFlags: 0 }]);
    await expectTree(traceId, []);
  });

  test("a timeout ends the spans of a handler that never returns", async () => {
    const { promise, resolve } = Promise.withResolvers<void>();
    await startWorker({ hang: (_, ctx) => ctx.step("wait", () => promise) });
    onTestFinished(resolve);

    const traceId = await inRequest(() => run("hang", null, { timeoutMs: 500, maxAttempts: 1 }));

    await expectTree(traceId, [
      "request",
      "  process default timed_out AttemptAborted",
      "    step wait",
    ]);
  });

  test("the gateway passes the context on, and a worker exports its spans when it stops", async () => {
    const worker = await startWorker({ posted: () => null });
    const traceId = newTraceId();
    const headers = { traceparent: `00-${traceId}-${SUBMITTER_SPAN_ID}-01`, tracestate: "shop=7" };
    const task = { type: "posted" };
    const { body } = await mesh().http.call<{ id: string }>("POST", "/tasks", task, headers);
    await client().wait(body.id);

    await worker.stop();

    await expect
      .poll(() => receiver.of(traceId))
      .toMatchObject([{ parentSpanId: SUBMITTER_SPAN_ID, traceState: "shop=7" }]);
  });

  test("a handler in a node's thread uses the OpenTelemetry of its module", async () => {
    const traceId = await inRequest(() => run("in-thread", null));

    await expectTree(traceId, [
      "request",
      "  process default completed",
      "    step count",
      "      query",
    ]);
  });

  test("an outbox row continues the trace of its writer, and not the relay's", async (current) => {
    if (!hasPostgres()) current.skip("PostgreSQL is missing");
    const postgres = await startPostgres();
    onTestFinished(() => postgres.stop());
    const databaseUrl = `${postgres.url}/postgres`;
    const pool = new pg.Pool({ connectionString: databaseUrl });
    onTestFinished(() => pool.end());
    await pool.query(OUTBOX_SQL);
    const relayed = vi.fn(() => null);
    await startWorker({ relayed });
    const outbox = createOutbox();

    const writerTraceId = await inRequest(() => outbox.submit(pool, "relayed", null));
    await outbox.submit(pool, "relayed", null);
    const relayTraceId = await inRequest(async () => {
      const relay = await startRelay({ gateway: mesh().http.url, databaseUrl });
      onTestFinished(() => relay.stop());
    });

    await expect.poll(() => relayed.mock.calls, { timeout: 30_000 }).toHaveLength(2);
    await expectTree(writerTraceId, ["request", "  process default completed"]);
    await expectTree(relayTraceId, ["request"]);
  });
});

describe("on a mesh with tracing", () => {
  const { run, startWorker } = useMesh(true);

  test("the trace is one tree, with one span for each attempt and step", async () => {
    await startWorker(ORDER_HANDLERS);

    const traceId = await inRequest(() => run("order", null, RETRY_SOON));
    // The node exports in order, so this trace shows that it has exported all of the first.
    const lastTraceId = await inRequest(() => run("in-thread", null));

    await expectTree(lastTraceId, [
      "request",
      "  send default",
      "    process default completed",
      "      handle in-thread",
      "        query",
      "      step count",
    ]);
    await expectTree(traceId, [
      "request",
      "  send default",
      "    process default failed RangeError",
      "      step reserve",
      "        query",
      "    process default suspended",
      "    sleep pause",
      "    process default completed",
      "      step notify",
      "        send mail",
      "          process mail completed",
      "            query",
    ]);
  });
});

test("a node's handlers can start spans with their own, newer copy of the API", async () => {
  const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-api-"));
  onTestFinished(() => rmSync(folder, { recursive: true }));
  const api = "node_modules/@opentelemetry/api";
  cpSync(path.join(packageRoot, api), path.join(folder, api), { recursive: true });
  for (const file of globSync(path.join(folder, api, "dist/**/*.{cjs,mjs}")))
    writeFileSync(file, readFileSync(file, "utf8").replaceAll(/"1\.\d+\.\d+"/g, '"1.50.0"'));
  const handlers = path.join(folder, "handlers.mjs");
  cpSync(path.join(packageRoot, "test/support/traced-handlers.mjs"), handlers);
  const config = { worker: { handlers } };
  const mesh = await MeshProcess.start({ nodes: 1, config, env: receiver.environment });
  onTestFinished(() => mesh.close());
  const client = await connect({ gateway: mesh.http.url, timeoutMs: 60_000 });
  onTestFinished(() => client.close());

  for (const type of ["charge", "charge-apart"]) {
    await expectTree(await inRequest(() => client.submit(type, null)), [
      "request",
      "  send default",
      "    process default completed",
      `      handle ${type}`,
      "        charge card",
    ]);
  }
});
