// Tests that a submission follows leader changes and creates exactly one task.
import { afterEach, describe, expect, it, vi } from "vitest";
import { TaskStatus } from "../../../src/gen/mesh/v1/task.js";
import { GATEWAY_PEER, noImpairment } from "../../../src/rpc/links/link-rule.js";
import { LinkTable } from "../../../src/rpc/links/link-table.js";
import { LocalLinks } from "../../../src/rpc/links/local-links.js";
import { until } from "../../support/platform/discovery/until.js";
import { problem } from "../../support/gateway/fake-responses.js";
import { FakeMesh, type FakeMeshOptions } from "../../support/gateway/fake-mesh.js";

let mesh: FakeMesh | undefined;
afterEach(async () => {
  await mesh?.close();
  mesh = undefined;
});

async function startFakeMesh(options: FakeMeshOptions = {}): Promise<FakeMesh> {
  mesh = await FakeMesh.start(options);
  return mesh;
}

interface HttpResult {
  readonly status: number;
  readonly body: Record<string, unknown>;
  readonly headers: Record<string, unknown>;
}

async function post(
  target: FakeMesh,
  url = "/tasks",
  payload: object = { type: "process" },
): Promise<HttpResult> {
  const response = await target.app.inject({ method: "POST", url, payload });
  return { status: response.statusCode, body: response.json(), headers: response.headers };
}

describe("a submission", () => {
  it("goes only to the leader and is not marked as a resend", async () => {
    const target = await startFakeMesh();

    const { status } = await post(target);

    const { submissions } = target.node("n1");
    expect(status).toBe(201);
    expect(submissions).toHaveLength(1);
    expect(submissions[0]?.resend).toBe(false);
    expect(target.submittedIds()).toHaveLength(1);
  });

  it("is sent to the next leader under the same id when the leader is killed", async () => {
    const target = await startFakeMesh();
    await post(target);
    target.node("n1").kill();
    target.elect("n2");

    const { status, body } = await post(target);

    expect(status).toBe(201);
    expect(target.tasks.size).toBe(2);
    expect(target.node("n2").submissions[0]?.items.map(({ id }) => id)).toEqual([body["id"]]);
  });

  it("is marked as a resend if the leader stores it and dies before responding", async () => {
    const target = await startFakeMesh();
    target.node("n1").behaviour = "keep_and_hang";
    const pendingResponse = post(target);
    await until(() => target.tasks.size === 1);
    target.elect("n2");
    target.node("n1").kill();

    const { status, body } = await pendingResponse;

    expect(status).toBe(201);
    expect([...target.tasks.keys()]).toEqual([body["id"]]);
    expect(target.node("n2").submissions[0]?.resend).toBe(true);
    expect(new Set(target.submittedIds()).size).toBe(1);
  });

  it("is resent if the leader stalls", async () => {
    const target = await startFakeMesh();
    target.node("n1").behaviour = "keep_and_hang";
    const pendingResponse = post(target);
    await until(() => target.tasks.size === 1);
    target.elect("n3");

    const { status } = await pendingResponse;

    expect(status).toBe(201);
    expect(target.tasks.size).toBe(1);
    expect(target.node("n3").submissions[0]?.resend).toBe(true);
  });

  it("waits for an election", async () => {
    const target = await startFakeMesh();
    target.depose();
    const pendingResponse = post(target);
    await until(() => target.nodes.some(({ submissions }) => submissions.length > 0));
    for (const node of target.nodes) node.behaviour = "answer";
    target.elect("n2");

    expect((await pendingResponse).status).toBe(201);
    expect(target.tasks.size).toBe(1);
  });

  it("uses the previously known nodes when the registry is empty", async () => {
    const target = await startFakeMesh();
    await post(target);
    target.directory.nodes = [];
    target.directory.redisError = "ECONNREFUSED";
    target.node("n1").kill();
    target.elect("n2");

    expect((await post(target)).status).toBe(201);
  });

  it("returns 503 with Retry-After if no leader is elected in time", async () => {
    const target = await startFakeMesh({ retryForMs: 200 });
    target.depose();

    const { status, body, headers } = await post(target);

    expect(status).toBe(503);
    expect(body["code"]).toBe("no_leader");
    expect(JSON.stringify(body)).toContain("not accepted");
    expect(headers["retry-after"]).toBe("1");
    expect(target.tasks.size).toBe(0);
  });

  it("returns 503 if no node is reachable", async () => {
    const target = await startFakeMesh({ retryForMs: 100 });
    for (const node of target.nodes) node.kill();

    expect(await post(target)).toMatchObject({ status: 503, body: { code: "no_node" } });
  });

  it("returns 503 outcome_unknown if no response ever arrives", async () => {
    const target = await startFakeMesh({ nodes: 1, retryForMs: 1 });
    target.node("n1").behaviour = "keep_and_hang";

    expect(await post(target)).toMatchObject({ status: 503, body: { code: "outcome_unknown" } });
  });
});

describe("concurrent submissions", () => {
  it("are batched into few calls, and each gets its own task", async () => {
    const target = await startFakeMesh();
    await post(target);

    const responses = await Promise.all(
      Array.from({ length: 500 }, (_, at) => post(target, "/tasks", { type: "process", data: at })),
    );

    expect(new Set(responses.map(({ body }) => body["id"])).size).toBe(500);
    expect(responses.map(({ body }) => body["data"])).toEqual(responses.map((_, at) => at));
    expect(target.node("n1").submissions.length).toBeLessThan(50);
  });

  it("are split if they exceed a call's item limit", async () => {
    const target = await startFakeMesh();
    const items = Array.from({ length: 2_500 }, (_, at) => ({ type: "process", data: at }));

    const { body } = await post(target, "/tasks/batch", items);

    expect(body["results"]).toHaveLength(2_500);
    const sizes = target.node("n1").submissions.map((call) => call.items.length);
    // The first calls stay within the initial credit.
    expect([sizes[0], Math.max(...sizes)]).toEqual([127, 893]);
    expect(target.tasks.size).toBe(2_500);
  });

  it("are split if they exceed a call's size limit", async () => {
    const target = await startFakeMesh();
    const items = Array.from({ length: 6 }, () => ({ type: "process", data: "x".repeat(400_000) }));

    await target.app.inject({ method: "POST", url: "/tasks/batch", payload: items });

    // Concurrent calls can arrive in any order.
    const sizes = target.node("n1").submissions.map((call) => call.items.length);
    expect(sizes.toSorted((a, b) => a - b)).toEqual([1, 1, 2, 2]);
  });
});

describe("a change whose response was lost", () => {
  it("succeeds if the retry finds it already applied", async () => {
    const target = await startFakeMesh();
    const { body } = await post(target);
    target.node("n1").behaviour = "keep_and_hang";
    const cancelled = target.app.inject({ method: "DELETE", url: `/tasks/${String(body["id"])}` });
    await until(() =>
      [...target.tasks.values()].some(({ status }) => status === TaskStatus.CANCELLED),
    );
    target.elect("n2");
    target.node("n1").kill();

    const response = await cancelled;

    expect(response.statusCode).toBe(200);
    expect(response.json()).toMatchObject({ id: body["id"], status: "cancelled" });
  });

  it("returns outcome_unknown if the next leader is overloaded", async () => {
    const target = await startFakeMesh();
    const { body } = await post(target);
    target.node("n1").behaviour = "keep_and_hang";
    const cancelled = target.app.inject({ method: "DELETE", url: `/tasks/${String(body["id"])}` });
    await until(() =>
      [...target.tasks.values()].some(({ status }) => status === TaskStatus.CANCELLED),
    );
    const busy = { code: "overloaded", message: "busy", field: "", httpStatus: 503 };
    target.node("n2").nextRejection = { ...busy, retryAfterMs: 0, logTimeMs: 0 };
    target.elect("n2");
    target.node("n1").kill();

    expect((await cancelled).json()).toMatchObject({ status: 503, code: "outcome_unknown" });
  });
});

describe("a read that waits", () => {
  it("continues on another node for the remaining time if its node stops responding", async () => {
    const table = new LinkTable(1);
    const target = await startFakeMesh({ links: new LocalLinks(table, GATEWAY_PEER) });
    const { body } = await post(target);
    const id = String(body["id"]);
    for (const node of target.nodes) node.holdReads = true;
    const pendingResponse = target.app.inject({ url: `/tasks/${id}?wait=6s` });
    const partitioned = await vi.waitFor(() => {
      const serving = target.nodes.find(({ reads }) => reads.length > 0);
      if (serving === undefined) throw new Error("no node has received the read yet");
      return serving;
    });

    for (const node of target.nodes) node.holdReads = false;
    table.set({ ...noImpairment(GATEWAY_PEER, partitioned.id), cut: true });
    table.set({ ...noImpairment(partitioned.id, GATEWAY_PEER), cut: true });

    expect((await pendingResponse).statusCode).toBe(200);
    const [next] = target.nodes
      .filter((node) => node !== partitioned)
      .flatMap(({ reads }) => reads);
    expect(next?.waitMs).toBeGreaterThan(0);
  });
});

describe("a gateway whose clock is far from log time", () => {
  it("learns the offset from the first rejection and resends the change", async () => {
    const target = await startFakeMesh();
    const { body } = await post(target);
    const logTimeMs = Date.now() + 3_600_000;
    target.node("n1").nextRejection = problem("expired", 503, { logTimeMs });

    const url = `/tasks/${String(body["id"])}`;
    const cancelled = await target.app.inject({ method: "DELETE", url });

    expect(cancelled.statusCode).toBe(200);
    const [operation] = target.node("n1").changes;
    expect(operation?.expiresAtMs).toBeGreaterThan(logTimeMs);
  });
});
