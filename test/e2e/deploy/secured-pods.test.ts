// Runs the pods of deploy/kubernetes/production as processes, with the certificates and tokens that the
// overlay's instructions create, along with the workers of deploy/kubernetes/workers.
import { mkdirSync, mkdtempSync, renameSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { buildCli, cli } from "../../support/built-cli.js";
import { freePorts } from "../../support/free-ports.js";
import type { TaskView } from "../../support/mesh-http.js";
import { RedisServer } from "../../support/redis-server.js";
import { waitFor } from "../../support/wait-for.js";
import { Pod } from "./pod.js";

const START_TIMEOUT_MS = 120_000;
const PASSWORD = "secret";
const NODES = ["node-0", "node-1", "node-2"];

describe("the production pods", () => {
  const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-secrets-"));
  const certificates = path.join(folder, "certificates");
  const pods: Pod[] = [];
  let redis: RedisServer;
  let token: string;
  let gateway: string;
  let addresses: string[];

  beforeAll(async () => {
    buildCli();
    redis = await RedisServer.start({ appendOnly: true, password: PASSWORD });
    await run("certs", "init", "--ca-only", "--folder", certificates);
    await run("certs", "node", ...NODES, "--folder", certificates);
    await run("certs", "gateway", "--folder", certificates);
    await run("certs", "client", "--folder", certificates);
    const tokens = path.join(folder, "tokens.json");
    token = (await run("tokens", "add", "ada", "--role", "admin", "--file", tokens)).trim();
    mkdirSync(path.join(folder, "tokens"));
    renameSync(tokens, path.join(folder, "tokens/tokens.json"));
    const [gatewayPort = 0, ...ports] = await freePorts(7);
    gateway = `https://127.0.0.1:${gatewayPort}`;
    const redisAccess = { url: redis.url, password: PASSWORD };
    addresses = NODES.map((name, at) => {
      const [port = 0, metrics = 0] = ports.slice(2 * at);
      const secured = { patch: "production/secured-nodes.yaml", folder };
      const settings = {
        TASKMESH_GRPC_PORT: String(port),
        TASKMESH_METRICS_PORT: String(metrics),
        TASKMESH_WORKER_BUILTIN_TYPES: "true",
      };
      const file = "base/nodes.yaml";
      pods.push(new Pod({ file, secured, name, port, redis: redisAccess, settings }));
      return `127.0.0.1:${port}`;
    });
    pods.push(
      new Pod({
        ...{ file: "base/gateway.yaml", name: "gateway", port: gatewayPort, redis: redisAccess },
        secured: { patch: "production/secured-gateway.yaml", folder },
        settings: { TASKMESH_GATEWAY_PORT: String(gatewayPort) },
      }),
    );
  }, START_TIMEOUT_MS);
  afterAll(async () => {
    await Promise.all(pods.map((pod) => pod.remove()));
    await redis.stop();
    rmSync(folder, { recursive: true, force: true });
  });

  async function run(...args: readonly string[]): Promise<string> {
    const { code, stdout, stderr } = await cli(args, { TASKMESH_TLS_FOLDER: certificates });
    if (code !== 0) throw new Error(stderr);
    return stdout;
  }
  const submit = async (...args: readonly string[]): Promise<TaskView> =>
    JSON.parse(
      await run("submit", ...args, "--wait", "--json", "--url", gateway, "--token", token),
    ) as TaskView;

  test(
    "pass their probes and run tasks only for callers with a token",
    async () => {
      for (const pod of pods) {
        await waitFor(
          "the startup probe passes",
          () => pod.passes("startupProbe"),
          START_TIMEOUT_MS,
        );
        await waitFor(
          "the readiness probe passes",
          () => pod.passes("readinessProbe"),
          START_TIMEOUT_MS,
        );
        expect(await pod.passes("livenessProbe")).toBe(true);
      }

      expect((await submit("process", "hi")).status).toBe("completed");
      await expect(run("submit", "process", "hi", "--url", gateway)).rejects.toThrow(/token/);
    },
    START_TIMEOUT_MS,
  );

  test(
    "run tasks on an application's pod, which exits on SIGTERM",
    async () => {
      const workerPod = new Pod({
        ...{ file: "workers/workers.yaml", name: "words", port: 0 },
        redis: { url: redis.url, password: PASSWORD },
        // The first two come from the pod's secret.
        settings: {
          TASKMESH_TLS_FOLDER: certificates,
          TASKMESH_TOKEN: token,
          TASKMESH_NODES: addresses.join(),
        },
      });
      try {
        const data = JSON.stringify({ text: "to be or not to be" });
        const task = await waitFor("the application's worker has run the task", () =>
          submit("count-words", data, "--queue", "words"),
        );
        expect(task.result).toEqual({ words: 6, different: 4 });
        expect(task.workerId).toMatch(/^words~/);
      } finally {
        await workerPod.stop();
        await workerPod.remove();
      }
    },
    START_TIMEOUT_MS,
  );
});
