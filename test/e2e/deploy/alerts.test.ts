// Causes real failures under a real Prometheus. It runs the shipped production config and rules with shorter intervals,
// against a mesh with tokens and with certificates that contain no IP address.
import { spawn, spawnSync } from "node:child_process";
import { once } from "node:events";
import { readFileSync, writeFileSync } from "node:fs";
import path from "node:path";
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { packageRoot } from "../../support/built-cli.js";
import { TestCertificates } from "../../support/certificates.js";
import { freePorts } from "../../support/free-ports.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { TestTokens } from "../../support/tokens.js";

const NODES = ["n1", "n2", "n3"];
const POLL = { timeout: 60_000, interval: 200 };

const cleanups: (() => unknown)[] = [];
let mesh: TestMesh;
let prometheusUrl: string;

const readShippedFile = (file: string): string =>
  readFileSync(path.join(packageRoot, "deploy/prometheus", file), "utf8");

async function startPrometheus(folder: string, token: string): Promise<void> {
  const gateway = new URL(mesh.http.url).host;
  const config = readShippedFile("production.yml")
    .replace(/targets: \[.*\]/, `targets: ["${gateway}"]`)
    .replace(/https:\/\/[^/]+/, `https://${gateway}`)
    .replaceAll(/(server_name: \w+)\.taskmesh/g, `$1.${mesh.config.mesh}`)
    .replaceAll("/etc/taskmesh", folder)
    .replaceAll("client-prometheus", "client")
    .replaceAll("10s", "1s");
  // Prometheus must not call the example's addresses.
  expect(config.match(/[\w.-]+:\d+/g)).toEqual([gateway, gateway]);
  const rules = readShippedFile("taskmesh.rules.yml")
    .replaceAll(/for: \d+m/g, "for: 1s")
    .replaceAll("[30s]", "[3s]");
  writeFileSync(path.join(folder, "prometheus.yml"), config);
  writeFileSync(path.join(folder, "taskmesh.rules.yml"), rules);
  writeFileSync(path.join(folder, "prometheus.token"), token);
  const [port = 0] = await freePorts(1);
  const flags = [
    "--config.file=prometheus.yml",
    "--storage.tsdb.path=data",
    `--web.listen-address=127.0.0.1:${port}`,
  ];
  const child = spawn("prometheus", flags, { cwd: folder, stdio: "ignore" });
  const exited = once(child, "exit");
  cleanups.push(() => child.kill("SIGKILL") && exited);
  prometheusUrl = `http://127.0.0.1:${port}`;
}

/** The values of one label in the result of a query. */
async function labelValues(query: string, label: string): Promise<readonly string[]> {
  const response = await fetch(`${prometheusUrl}/api/v1/query?query=${encodeURIComponent(query)}`);
  const { data } = (await response.json()) as {
    data: { result: { metric: Record<string, string> }[] };
  };
  return data.result.map(({ metric }) => metric[label] ?? "").toSorted();
}

const firingAlerts =
  (alert: string, label = "job") =>
  (): Promise<readonly string[]> =>
    labelValues(`ALERTS{alertname="${alert}", alertstate="firing"}`, label);

async function scrapeTargets(): Promise<readonly string[]> {
  const groups = await mesh.http.expectOk<{ labels: { instance: string } }[]>(
    "GET",
    "/metrics/targets",
  );
  return groups.map(({ labels }) => labels.instance).toSorted();
}

describe.skipIf(spawnSync("prometheus", ["--version"]).status !== 0)(
  "alerts (needs prometheus)",
  { timeout: 180_000 },
  () => {
    beforeAll(async () => {
      const certificates = await TestCertificates.create("test", [{ role: "client" }]);
      const tokens = new TestTokens();
      cleanups.push(
        () => certificates.remove(),
        () => tokens.remove(),
      );
      for (const id of NODES) await certificates.issue({ role: "node", id }, undefined, []);
      await certificates.issue({ role: "gateway" }, undefined, []);
      mesh = await startMesh({ certificates, tokens, raft: { tickMs: 100 } });
      cleanups.push(() => mesh.close());
      await startPrometheus(certificates.folder, tokens.admin);
    }, 120_000);
    afterAll(async () => {
      for (const cleanup of cleanups.toReversed()) await cleanup();
    });

    test("a healthy mesh is scraped and has no critical alert", async () => {
      await expect
        .poll(() => labelValues("up == 1", "job"), POLL)
        .toEqual([...NODES.map(() => "taskmesh"), "taskmesh-gateway"]);
      // Other tests write to the same disk.
      const critical = 'ALERTS{severity="critical", alertname!="TaskmeshDiskFull"}';
      await expect.poll(() => labelValues(critical, "alertname"), POLL).toEqual([]);
    });

    test("an alert fires on the first dead letter of a type", async () => {
      await mesh.http.submit({
        type: "hold",
        data: { ms: 0, failures: 1 },
        queue: "mail",
        maxAttempts: 1,
      });

      await expect.poll(firingAlerts("TaskmeshDeadLettersGrow", "queue"), POLL).toEqual(["mail"]);
    });

    test.for([
      ["is full", "maxmemory"],
      ["has too few replicas", "min-replicas-to-write"],
    ] as const)("an alert fires if Redis %s while the mesh is idle", async ([, setting]) => {
      await mesh.redis.set(setting, 1);

      await expect.poll(firingAlerts("TaskmeshRedisRejectsWrites"), POLL).toEqual(["taskmesh"]);
      expect(await scrapeTargets()).toEqual(NODES);

      await mesh.redis.set(setting, 0);
      await expect.poll(firingAlerts("TaskmeshRedisRejectsWrites"), POLL).toEqual([]);
    });

    test("an alert fires if one node is down", async () => {
      await mesh.stopNode("n3");

      await expect.poll(firingAlerts("TaskmeshTargetDown", "instance"), POLL).toEqual(["n3"]);
      expect(await scrapeTargets()).toEqual(NODES);
    });

    test("an alert fires if every node is down", async () => {
      await Promise.all(NODES.map((id) => mesh.stopNode(id)));

      await expect.poll(firingAlerts("TaskmeshDown"), POLL).toEqual(["taskmesh"]);
    });
  },
);
