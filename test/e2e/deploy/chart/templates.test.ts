// Renders the chart with the values of `taskmesh init`, and loads the result as a pod would.
import { spawnSync } from "node:child_process";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { tmpdir } from "node:os";
import path from "node:path";
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from "vitest";
import { writeDeployment } from "../../../../src/cli/init/deployment.js";
import { writeRelease } from "../../../../src/cli/init/kubernetes.js";
import { CHART_FOLDER } from "../../../../src/cli/init/machine-config.js";
import { configLeaves } from "../../../../src/platform/config/leaves.js";
import { valueAt } from "../../../../src/platform/config/explain.js";
import { loadConfig } from "../../../../src/platform/config/load.js";
import { VERSION } from "../../../../src/platform/config/version.js";
import { runProgram } from "../../../support/run-program.js";
import { configOf, objectsIn } from "./release.js";

const MANAGED = "rediss://:secret@cache.example:6379";
const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-chart-"));
afterAll(() => rmSync(folder, { recursive: true }));
let values: string[];

async function template(...settings: string[]): Promise<string> {
  const options = [...values, ...settings.map((setting) => `--set=${setting}`)];
  const { ok, output } = await runProgram("helm", ["template", "any", CHART_FOLDER, ...options]);
  if (!ok) throw new Error(output);
  return output;
}

async function render(...settings: string[]) {
  const all = objectsIn(await template(...settings));
  const file = path.join(folder, "rendered.json");
  const pod = all("StatefulSet")[0].spec.template;
  writeFileSync(file, configOf(pod));
  const { config } = loadConfig({ file, env: { TASKMESH_NODES_ADVERTISE_HOST: "pod" } });
  const secrets = Object.fromEntries(all("Secret").map((one) => [one.metadata.name, one.data]));
  return { config, pod, secrets, container: pod.spec.containers[0] };
}

describe.skipIf(spawnSync("helm", ["version"]).status !== 0)("the chart (needs helm)", () => {
  beforeAll(async () => {
    const { valuesFile, secretsFile } = await writeRelease({
      ...{ directory: path.join(folder, "pods"), namespace: "queue" },
      image: { repository: "registry.example.com/taskmesh", tag: "", digest: "" },
      ...{ replicas: undefined, mesh: undefined, redisUrl: undefined },
    });
    values = ["-f", valuesFile, "-f", secretsFile];
  });

  test("passes helm lint, and renders the same output every time", async () => {
    expect(await runProgram("helm", ["lint", "--strict", CHART_FOLDER, ...values])).toMatchObject({
      ok: true,
    });
    expect(await template("podMonitor.enabled=true")).toBe(
      await template("podMonitor.enabled=true"),
    );
  });

  test.for([undefined, MANAGED])(
    "has the settings of a machine, with Redis %s",
    async (redisUrl) => {
      const { machines } = await writeDeployment({
        ...{ directory: mkdtempSync(path.join(folder, "machines-")), hosts: ["a", "b", "c"] },
        ...{ mesh: undefined, redisUrl, refresh: false },
      });

      const { config } = await render(`redis.url=${redisUrl ?? ""}`);

      const differing = configLeaves
        .map((leaf) => leaf.path)
        .filter(
          (keys) =>
            JSON.stringify(valueAt(config, keys)) !==
            JSON.stringify(valueAt(machines[0]?.config, keys)),
        );
      const placement =
        /^nodes\.(id|advertise\.host|dataDir)$|^tls\.folder|tokensFile|Mb$|^redis\.(url|sentinels|ca|certificate|key|\w*[pP]assword)$/;
      expect(
        differing.map((keys) => keys.join(".")).filter((name) => !placement.test(name)),
      ).toEqual([]);
      expect(config.backups.intervalMs).toBe(21_600_000);
    },
  );

  test.for<[string[], number | undefined, number]>([
    [[], 1_024, 512],
    [["resources.limits.memory=2.5Gi"], 640, 320],
    [["resources.limits.memory=8G"], 1_907, 953],
    [["resources.limits.memory=4294967296"], 1_024, 512],
    [["resources.limits.memory=128Gi"], 32_768, 4_096],
    [["resources.limits.memory=1Gi", `redis.url=${MANAGED}`], undefined, 256],
    [["config.redis.maxMemoryMb=100"], 100, 512],
  ])("sizes Redis and the heaps with %j", async ([settings, redisMb, heapMb]) => {
    const { redis, nodes, gateway } = (await render(...settings)).config;

    expect([redis.maxMemoryMb, nodes.heapMb, gateway.heapMb]).toEqual([redisMb, heapMb, heapMb]);
  });

  test("puts a managed Redis's URL in a Secret, without the other passwords", async () => {
    const { secrets, container } = await render(`redis.url=${MANAGED}`);

    expect(secrets[container.envFrom[0].secretRef.name]).toEqual({ REDIS_URL: btoa(MANAGED) });
  });

  test("uses existing Secrets", async () => {
    const { secrets, pod, container } = await render(
      "existingSecrets.files=mine",
      "redis.urlSecret=cache",
    );

    expect(Object.keys(secrets)).toEqual(["taskmesh-connection", "taskmesh-monitoring"]);
    expect(pod.spec.volumes[1].secret?.secretName).toBe("mine");
    expect(container.envFrom).toEqual([{ secretRef: { name: "cache" } }]);
  });

  test.for<[string, boolean]>([
    ["config.log.level=debug", true],
    ["secrets.redis.TASKMESH_REDIS_PASSWORD=new", true],
    ["secrets.files.other=new", false],
  ])("restarts the pods for %s: %s", async ([setting, restarts]) => {
    const [before, after] = [(await render()).pod, (await render(setting)).pod];

    expect(JSON.stringify(before) !== JSON.stringify(after)).toBe(restarts);
  });

  test("follows the settings with its ports and grace period", async () => {
    const { pod, container } = await render(
      "config.gateway.port=8443",
      "config.worker.stopGraceMs=60000",
    );

    expect(container.ports[0]).toEqual({ name: "https", containerPort: 8_443 });
    expect(pod.spec.terminationGracePeriodSeconds).toBe(146);
  });

  test.for([
    ["image.tag=", `taskmesh:${VERSION}`],
    ["image.tag=20270103", "taskmesh:20270103"],
    [`image.digest=sha256:${"a".repeat(64)}`, `taskmesh@sha256:${"a".repeat(64)}`],
  ])("names the image for %s", async ([setting, image]) => {
    expect((await render(setting)).container.image).toBe(`registry.example.com/${image}`);
  });

  test.for([
    ["replicas=2", "use 1, 3 or 5"],
    ["replicas=5", "no certificate for the pod taskmesh-3"],
    ["fullnameOverride=other", "keep both"],
    ["config.mesh=other", "keep both"],
    ["config.backups.kep=3", "kep"],
    ["replicaCount=5", "replicaCount"],
    ["image.repository=", "image.repository is empty"],
    ["resources.limits.memory=1Gi", "2Gi or more"],
    ["resources.limits.memory=4096m", "2Gi or more"],
    ["resources.limits=null", "2Gi or more"],
    ["secrets.files=null", "secrets.files is empty"],
    ["redis.url=cache:6379", "/redis/url"],
    [`config.redis.url=${MANAGED}`, "set redis.url instead"],
  ])("rejects %s", async ([setting, message]) => {
    await expect(template(setting)).rejects.toThrow(message);
  });

  test("rejects another namespace than that of the certificates", async () => {
    const { output } = await runProgram("helm", [
      "template",
      CHART_FOLDER,
      ...values,
      "-n",
      "other",
    ]);

    expect(output).toContain("pass --namespace queue");
  });

  test.for([undefined, { mesh: "first" }])(
    "keeps the installed ConfigMap %j",
    async (installed) => {
      const server = await serveConfigMap(installed);
      const options = [
        ...values,
        "--dry-run=server",
        "--is-upgrade",
        "--kubeconfig=/dev/null",
        "--disable-openapi-validation",
        "--set=rolloutGuard.enabled=false,podDisruptionBudget.enabled=false",
        `--kube-apiserver=${server}`,
      ];

      const { ok, output } = await runProgram("helm", [
        "template",
        "any",
        CHART_FOLDER,
        ...options,
      ]);

      expect(ok, output).toBe(true);
      const all = objectsIn(output);
      const text = configOf(all("StatefulSet")[0].spec.template);
      const firstText = installed === undefined ? text : JSON.stringify(installed);
      expect(all("ConfigMap")[0].data["cluster.config.json"]).toBe(firstText);
    },
  );
});

/** Starts as much of a Kubernetes API server as Helm's `lookup` needs, and returns its URL. */
async function serveConfigMap(config: object | undefined): Promise<string> {
  const resourcesOf = (groupVersion: string, ...kinds: string[]): object => ({
    groupVersion,
    resources: kinds.map((kind) => ({ kind, name: `${kind.toLowerCase()}s`, namespaced: true })),
  });
  const data = { "cluster.config.json": JSON.stringify(config) };
  const responses: Record<string, object | undefined> = {
    "/version": { major: "1", minor: "33", gitVersion: "v1.33.0" },
    "/api": { versions: ["v1"] },
    "/apis": { groups: [{ name: "apps", versions: [{ groupVersion: "apps/v1", version: "v1" }] }] },
    "/apis/apps/v1": resourcesOf("apps/v1", "StatefulSet"),
    "/api/v1": resourcesOf("v1", "ConfigMap", "Secret", "Service"),
    "/api/v1/namespaces/queue/configmaps/taskmesh": config && {
      apiVersion: "v1",
      kind: "ConfigMap",
      data,
    },
  };
  const server = createServer(({ url = "" }, response) => {
    const body = responses[url.replace(/\?.*/, "")];
    response.writeHead(body === undefined ? 404 : 200, { "content-type": "application/json" });
    response.end(JSON.stringify(body ?? {}));
  }).listen(0, "127.0.0.1");
  onTestFinished(() => void server.close());
  await once(server, "listening");
  return `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
}
