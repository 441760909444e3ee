// Runs the pods of deploy/kubernetes as processes. They must form a mesh, and stopping a node must lose
// nothing.
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { SUPPORTED_VERSION } from "../../../src/queue/state/mesh-version.js";
import { buildCli } from "../../support/built-cli.js";
import { freePorts } from "../../support/free-ports.js";
import { MeshHttp } from "../../support/mesh-http.js";
import { RedisServer } from "../../support/redis-server.js";
import { waitFor } from "../../support/wait-for.js";
import { Pod } from "./pod.js";

const START_TIMEOUT_MS = 120_000;
const PASSWORD = "secret";

describe("the pods of the manifests", () => {
  const nodes = new Map<string, Pod>();
  let redis: RedisServer;
  let gateway: Pod;
  let http: MeshHttp;

  beforeAll(async () => {
    buildCli();
    redis = await RedisServer.start({ appendOnly: true, password: PASSWORD });
    const redisAccess = { url: redis.url, password: PASSWORD };
    const [gatewayPort = 0, ...ports] = await freePorts(7);
    for (const at of [0, 1, 2]) {
      const [port = 0, metrics = 0] = ports.slice(2 * at);
      const name = `node-${at}`;
      const portSettings = {
        TASKMESH_GRPC_PORT: String(port),
        TASKMESH_METRICS_PORT: String(metrics),
      };
      nodes.set(
        name,
        new Pod({
          file: "base/nodes.yaml",
          name,
          port,
          redis: redisAccess,
          settings: portSettings,
        }),
      );
    }
    gateway = new Pod({
      ...{ file: "base/gateway.yaml", name: "gateway", port: gatewayPort, redis: redisAccess },
      settings: { TASKMESH_GATEWAY_PORT: String(gatewayPort) },
    });
    http = new MeshHttp(`http://127.0.0.1:${gatewayPort}`);
  }, START_TIMEOUT_MS);
  afterAll(async () => {
    await Promise.all([gateway, ...nodes.values()].map((pod) => pod.remove()));
    await redis.stop();
  });

  test("pass their probes and run a task", { timeout: START_TIMEOUT_MS }, async () => {
    for (const pod of [...nodes.values(), gateway]) {
      await waitFor("the startup probe passes", () => pod.passes("startupProbe"));
      await waitFor("the readiness probe passes", () => pod.passes("readinessProbe"));
      expect(await pod.passes("livenessProbe")).toBe(true);
    }

    const { id } = await http.submit({ type: "process", data: "hi" });
    const task = await http.waitUntilFinished(id);

    expect(task.result).toEqual({ output: "Processed: hi" });
  });

  test("a stopping node finishes its task, and the mesh continues", async () => {
    // Before the mesh version is current, leases are too short for a busy machine.
    await waitFor("the mesh version is current", () => http.supportsVersion(SUPPORTED_VERSION));
    const { id } = await http.submit({ type: "cpu", data: { ms: 2_500 } });
    // A task is `running` as soon as it is assigned, and a stopping node hands back the tasks that it has not
    // started.
    const { workerId } = await waitFor("the task's handler has started", async () => {
      const task = await http.task(id);
      return (task.progress ?? 0) > 0 && task;
    });

    const result = await nodes.get(workerId ?? "")?.stop();

    expect(result?.code, result?.stderr).toBe(0);
    expect(await http.waitUntilFinished(id)).toMatchObject({
      ...{ status: "completed", attempts: 1, workerId },
    });
    const next = await http.submit({ type: "process", data: "next" });
    expect((await http.waitUntilFinished(next.id)).status).toBe("completed");
  });

  test("a stopping gateway keeps serving until traffic is routed away", async () => {
    const stopped = gateway.stop();

    expect(await gateway.passes("readinessProbe")).toBe(true);
    expect((await stopped).code).toBe(0);
  });
});
