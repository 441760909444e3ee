// Runs nodes and gateways as separate services with one Redis, each machine on its own loopback address.
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { afterAll, describe, expect, test } from "vitest";
import { readCertificates } from "../../../src/security/tls/certificate-files.js";
import { gatewayFetch } from "../../../src/security/tls/gateway-fetch.js";
import { buildCli, cli, waitForExit, packageRoot, startCli } from "../../support/built-cli.js";
import { freePorts } from "../../support/free-ports.js";
import { MeshHttp } from "../../support/mesh-http.js";
import { RedisServer } from "../../support/redis-server.js";
import { waitFor } from "../../support/wait-for.js";

const PASSWORD = "secret";
const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-machines-"));
const cleanups: (() => unknown)[] = [];
afterAll(async () => {
  for (const cleanup of cleanups.reverse()) await cleanup();
  rmSync(folder, { recursive: true, force: true, maxRetries: 5 });
});

const FIRST_CONFIG = JSON.stringify({
  redis: { url: "redis://10.0.0.1:6379" },
  nodes: { id: "n1", host: "10.0.0.1" },
  gateway: { host: "10.0.0.1", clients: "certified" },
  metrics: { host: "10.0.0.1", port: 9464 },
  tls: { folder: "certs" },
  worker: { builtinTypes: true },
});

/** The `redis` section that the deployment guide gives for the move to `server`. */
function documentedRedis(): object {
  const page = readFileSync(path.join(packageRoot, "docs/operations/deployment.md"), "utf8");
  return JSON.parse(/```json\n(.*?)```/s.exec(page)?.[1] ?? "") as object;
}

describe.skipIf(process.platform !== "linux")("three machines (127.0.0.2 needs Linux)", () => {
  test("run tasks after one is killed, and keep them in a move to `server`", async () => {
    buildCli();
    const redis = await RedisServer.start({ appendOnly: true, password: PASSWORD });
    cleanups.push(() => redis.stop());
    const [gatewayPort = 0, grpcPort = 0, metricsPort = 0, redisPort, sentinelPort] =
      await freePorts(5);
    const hosts = ["--host", "127.0.0.2", "--host", "127.0.0.3"];
    const certs = path.join(folder, "certs");
    expect(await cli(["certs", "init", "--folder", certs, ...hosts])).toMatchObject({ code: 0 });
    const client = readCertificates({
      ca: path.join(certs, "ca.crt"),
      certificate: path.join(certs, "client.crt"),
      key: path.join(certs, "client.key"),
    });
    const start = (at: number, command: string) => {
      const text = FIRST_CONFIG.replace("redis://10.0.0.1:6379", redis.url)
        .replaceAll("10.0.0.1", `127.0.0.${at}`)
        .replace('"n1"', `"n${at}"`);
      const file = path.join(folder, `${at}.json`);
      const ownRedis = JSON.stringify(documentedRedis())
        .replaceAll("10.0.0.", "127.0.0.")
        .replaceAll("node-n1", `node-n${at}`)
        .replace(/2?6380/g, (port) => String(port === "6380" ? redisPort : sentinelPort));
      const moved = JSON.stringify({ ...JSON.parse(text), ...JSON.parse(ownRedis) });
      writeFileSync(file, command === "server" ? moved : text);
      const child = startCli([command], {
        ...{ TASKMESH_CONFIG: file, TASKMESH_DATA: path.join(folder, `${at}`) },
        ...{ TASKMESH_REDIS_PASSWORD: PASSWORD, TASKMESH_GATEWAY_PORT: String(gatewayPort) },
        TASKMESH_REDIS_SENTINEL_PASSWORD: PASSWORD,
        ...{ TASKMESH_GRPC_PORT: String(grpcPort), TASKMESH_METRICS_PORT: String(metricsPort) },
      });
      const exited = waitForExit(child);
      cleanups.push(() => child.kill(command === "server" ? "SIGTERM" : "SIGKILL") && exited);
      return { child, exited };
    };

    const machines = [1, 2, 3].map((at) => start(at, "node"));
    const gateway = start(2, "gateway");

    const http = new MeshHttp(
      `https://127.0.0.2:${gatewayPort}`,
      gatewayFetch(() => client, "taskmesh"),
    );
    const workers = await waitFor("all three nodes are listed as workers", async () => {
      const found = await http.workers();
      return found.length === 3 && found;
    });
    expect(workers.map(({ id, address }) => `${id} ${address}`).sort()).toEqual(
      [1, 2, 3].map((at) => `n${at} 127.0.0.${at}:${grpcPort}`),
    );

    machines[0]?.child.kill("SIGKILL");
    const { id } = await waitFor("the task is accepted", () =>
      http.submit({ type: "process", data: 1 }),
    );
    expect((await http.waitUntilFinished(id)).status).toBe("completed");

    for (const { child, exited } of [gateway, ...machines]) {
      child.kill("SIGTERM");
      await exited;
    }
    await redis.kill();
    for (const at of [1, 2, 3]) start(at, "server");
    const moved = await waitFor("the new Redis has the task", () => http.waitUntilFinished(id));
    expect(moved.status).toBe("completed");
  });
});
