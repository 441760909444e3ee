// Sets up three machines as in docs/operations/deployment.md, each on its own loopback address.
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { afterAll, describe, expect, test } from "vitest";
import { readCertificates } from "../../src/security/tls/certificate-files.js";
import { gatewayFetch } from "../../src/security/tls/gateway-fetch.js";
import { buildCli, cli, waitForExit, packageRoot, startCli } from "../cli/built-cli.js";
import { freePorts } from "../support/free-ports.js";
import { MeshHttp } from "../support/mesh-http.js";
import { RedisServer } from "../support/redis-server.js";
import { waitFor } from "../support/wait-for.js";

const PASSWORD = "secret";
const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-machines-"));
const cleanups: (() => unknown)[] = [];
afterAll(async () => {
  for (const cleanup of cleanups.reverse()) await cleanup();
  rmSync(folder, { recursive: true, force: true, maxRetries: 5 });
});

/** Returns the page's config for the first machine. */
function documentedConfig(): string {
  const page = readFileSync(path.join(packageRoot, "docs/operations/deployment.md"), "utf8");
  const [, config] = /```json\n(.*?)```/s.exec(page) ?? [];
  if (config === undefined) throw new Error("docs/operations/deployment.md has no config");
  return config;
}

describe.skipIf(process.platform !== "linux")("three machines (127.0.0.2 needs Linux)", () => {
  test("form a mesh that runs tasks even after one is killed", { timeout: 120_000 }, async () => {
    buildCli();
    const redis = await RedisServer.start({ appendOnly: true, password: PASSWORD });
    cleanups.push(() => redis.stop());
    const [gatewayPort = 0, grpcPort = 0, metricsPort = 0] = await freePorts(3);
    const certs = path.join(folder, "certs");
    expect(await cli(["certs", "init", "--folder", certs])).toMatchObject({ code: 0 });
    const client = readCertificates({
      ca: path.join(certs, "ca.crt"),
      certificate: path.join(certs, "client.crt"),
      key: path.join(certs, "client.key"),
    });
    const start = (at: number, command: string) => {
      const text = documentedConfig()
        .replace("redis://10.0.0.1:6379", redis.url)
        .replaceAll("10.0.0.1", `127.0.0.${at}`)
        .replace('"n1"', `"n${at}"`);
      const file = path.join(folder, `${at}.json`);
      writeFileSync(file, text);
      const child = startCli([command], {
        ...{ TASKMESH_CONFIG: file, TASKMESH_DATA: path.join(folder, `${at}`) },
        ...{ TASKMESH_REDIS_PASSWORD: PASSWORD, TASKMESH_GATEWAY_PORT: String(gatewayPort) },
        ...{ TASKMESH_GRPC_PORT: String(grpcPort), TASKMESH_METRICS_PORT: String(metricsPort) },
      });
      const exited = waitForExit(child);
      cleanups.push(() => child.kill("SIGKILL") && exited);
      return { child, exited };
    };

    const machines = [1, 2, 3].map((at) => start(at, "node"));
    start(2, "gateway");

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
  });
});
