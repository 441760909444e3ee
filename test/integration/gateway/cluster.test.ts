// Tests the HTTP routes for workers, the cluster and health.
import { afterEach, beforeEach, describe, expect, it } from "vitest";
import { ClusterPoller } from "../../../src/gateway/overview/cluster-poller.js";
import { WorkerState } from "../../../src/gen/mesh/v1/cluster_service.js";
import { FakeMesh } from "../../support/gateway/fake-mesh.js";
import { waitFor } from "../../support/wait-for.js";

let mesh: FakeMesh;
beforeEach(async () => {
  mesh = await FakeMesh.start({ retryForMs: 200 });
});
afterEach(() => mesh.close());

describe("the cluster", () => {
  it("lists the workers", async () => {
    const { workers } = (await mesh.app.inject("/workers")).json<{ workers: unknown[] }>();

    expect(workers).toHaveLength(3);
    expect(workers[0]).toEqual({
      id: "n1",
      address: mesh.node("n1").address,
      role: "leader",
      state: "active",
      concurrency: 20,
      running: 1,
      completed: 5,
      failed: 0,
      labels: ["gpu"],
      types: ["process"],
      lastSeen: "2023-11-14T22:13:20.000Z",
      host: "test",
      pid: 7,
      paused: false,
      version: "0.1.0",
      relativeServiceTime: 1,
      stalls: 2,
      longestStallMs: 1_200,
      heldTypes: [],
      handlerTrouble: null,
      certificateTrouble: null,
      attachedBy: null,
      queues: [],
      blockingTypes: [],
      reachability: "direct",
      clockAheadMs: 3,
    });
  });

  it.for([
    ["n9/log", 404, "not_found", "there is no node n9: choose one of n1, n2, n3"],
    ["n1/log?from=0", 422, "invalid_field", "from: must be a log index, which starts at 1"],
    ["n1/log?limit=101", 422, "invalid_field", "from 1 to 100"],
  ] as const)("explains why it cannot read %s", async ([path, status, code, detail]) => {
    const problem = (await mesh.app.inject(`/cluster/nodes/${path}`)).json<{ detail: string }>();

    expect(problem).toMatchObject({ status, code });
    expect(problem.detail).toContain(detail);
  });

  it("reports log time", async () => {
    const { logTime } = (await mesh.app.inject("/workers")).json<{ logTime: unknown }>();

    expect(logTime).toEqual({ now: "2023-11-14T22:13:20.000Z", aheadMs: 2, refusedJumps: 1 });
  });

  it("shows Raft as the leader sees it", async () => {
    expect((await mesh.app.inject("/cluster")).json()).toMatchObject({
      mesh: "test",
      leader: { id: "n1", address: mesh.node("n1").address, term: 2 },
      commitIndex: 3,
      members: [{ id: "n1", role: "leader" }, { id: "n2", role: "follower" }, {}],
      redis: { connected: true, error: null },
      balancer: { policy: "least-loaded" },
      version: 9,
    });
  });

  it("transfers leadership, with or without a target", async () => {
    const untargeted = await mesh.app.inject({ method: "POST", url: "/cluster/transfer" });
    const targeted = await mesh.app.inject({
      method: "POST",
      url: "/cluster/transfer",
      payload: { to: "n3" },
    });

    expect(untargeted.json()).toEqual({ leader: { id: "n2", term: 3 } });
    expect(targeted.json()).toEqual({ leader: { id: "n3", term: 3 } });
  });

  it("drains a worker", async () => {
    const response = await mesh.app.inject({ method: "POST", url: "/workers/n2/drain" });

    expect(response.json()).toMatchObject({ id: "n2", state: "draining" });
  });
});

describe("health", () => {
  it("is healthy when there are no problems", async () => {
    const response = await mesh.app.inject("/health");

    expect(response.statusCode).toBe(200);
    expect(response.json()).toMatchObject({
      status: "healthy",
      leader: { id: "n1", term: 2 },
      redis: { connected: true },
      workers: { total: 3, active: 3 },
      queues: { pending: 2, running: 1 },
      reasons: [],
      faultTolerance: { survivesMachineLoss: "no", reasons: ["all nodes run on one machine"] },
    });
  });

  it.each([
    [
      "the nodes cannot reach Redis: down",
      () => mesh.nodes.forEach((node) => (node.redisConnected = false)),
    ],
    [
      "the gateway cannot reach Redis: ECONNREFUSED",
      () => (mesh.directory.redisError = "ECONNREFUSED"),
    ],
    [
      "the clock of node n2 is 3 days ahead and is being ignored: correct it",
      () =>
        mesh.nodes.forEach((node) => {
          node.logTime = {
            ...{ nowMs: 1, aheadMs: 0, refusedJumps: 0 },
            reasons: ["the clock of node n2 is 3 days ahead and is being ignored: correct it"],
          };
        }),
    ],
    [
      "no worker is accepting tasks",
      () => mesh.nodes.forEach((node) => (node.workerState = WorkerState.LOST)),
    ],
  ])("is degraded if %s", async (reason, arrange) => {
    arrange();

    const response = await mesh.app.inject("/health");

    expect(response.statusCode).toBe(200);
    expect(response.json()).toMatchObject({ status: "degraded", reasons: [reason] });
  });

  it("is unhealthy without a leader", async () => {
    mesh.depose();

    const health = await mesh.app.inject("/health");
    const ready = await mesh.app.inject("/health/ready");

    expect(health.statusCode).toBe(503);
    expect(health.json()).toMatchObject({ status: "unhealthy", leader: null, workers: null });
    expect([ready.statusCode, ready.json<{ code: string }>().code]).toEqual([503, "not_ready"]);
  });

  it("is unhealthy but still live if no node responds", async () => {
    for (const node of mesh.nodes) node.kill();

    expect((await mesh.app.inject("/health")).json()).toMatchObject({
      status: "unhealthy",
      reasons: ["no node of the mesh responded in time"],
    });
    expect((await mesh.app.inject("/health/live")).json()).toEqual({ status: "live" });
  });

  it("is ready while a leader is known", async () => {
    expect((await mesh.app.inject("/health/ready")).json()).toEqual({ status: "ready" });
  });

  it("still finds the leader while its counts wait for a frozen Redis", async () => {
    for (const node of mesh.nodes) node.isRedisFrozen = true;

    expect((await mesh.app.inject("/health/ready")).json()).toEqual({ status: "ready" });
    expect((await mesh.app.inject("/health")).json()).toMatchObject({ leader: { id: "n1" } });
  });

  it("shows the leader on the dashboard while its counts wait for a frozen Redis", async () => {
    for (const node of mesh.nodes) node.isRedisFrozen = true;
    const poller = new ClusterPoller(mesh.client);

    poller.startIfDue("");

    await waitFor("the poll has finished", () => poller.latest !== undefined);
    expect(poller.latest?.cluster).toMatchObject({ leaderId: "n1" });
  });
});

it("GET / lists the routes", async () => {
  const { calls } = (await mesh.app.inject("/")).json<{ calls: string[] }>();

  expect(calls).toEqual(expect.arrayContaining(["POST /tasks", "GET /tasks/{id}/logs"]));
  expect(calls.filter((call) => !/^(DELETE|GET|PATCH|POST|PUT) \/[^:]*$/.test(call))).toEqual([]);
});
