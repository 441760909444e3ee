// Places the chart's pods with the real scheduler. No pod runs.
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { expect, onTestFinished, test } from "vitest";
import { writeRelease } from "../../../../src/cli/init/kubernetes.js";
import { CHART_FOLDER } from "../../../../src/cli/init/machine-config.js";
import { packageRoot } from "../../../support/built-cli.js";
import { type ControlPlane, missingTools, startControlPlane } from "../control-plane.js";
import type { Pod } from "./kubelet.js";

const REPLICAS = 5;

async function addNode({ request }: ControlPlane, name: string, taints: object[]): Promise<void> {
  await request("POST", "/api/v1/nodes", {
    metadata: { name, labels: { "kubernetes.io/hostname": name } },
    status: { allocatable: { cpu: "16", memory: "64Gi", pods: "110" } },
  });
  // This also removes the taint of a node that is not ready.
  await request("PATCH", `/api/v1/nodes/${name}`, { spec: { taints } });
}

test("five pods fit on three nodes next to a tainted one, and a drain needs no flag", async (context) => {
  if (missingTools.length > 0) context.skip(`requires ${missingTools.join(", ")}`);
  const directory = mkdtempSync(path.join(tmpdir(), "taskmesh-scheduling-"));
  onTestFinished(() => rmSync(directory, { recursive: true }));
  const defer = (cleanup: () => unknown) =>
    onTestFinished(async () => {
      await cleanup();
    });
  const cluster = await startControlPlane(defer, { schedules: true });
  for (const name of ["a", "b", "c"]) await addNode(cluster, name, []);
  await addNode(cluster, "control", [{ key: "control-plane", effect: "NoSchedule" }]);
  for (let at = 0; at < REPLICAS; at++) {
    await cluster.request("POST", "/api/v1/persistentvolumes", {
      metadata: { name: `volume-${at}` },
      spec: {
        capacity: { storage: "50Gi" },
        accessModes: ["ReadWriteOnce"],
        hostPath: { path: "/unused" },
      },
    });
  }
  const { valuesFile, secretsFile } = await writeRelease({
    ...{
      directory,
      namespace: "taskmesh",
      replicas: REPLICAS,
      mesh: undefined,
      redisUrl: undefined,
    },
    image: { repository: "registry.example.com/taskmesh", tag: "", digest: "" },
  });

  await cluster.helm(
    "install",
    "taskmesh",
    CHART_FOLDER,
    "--create-namespace",
    "-f",
    valuesFile,
    "-f",
    secretsFile,
  );

  const podCounts = async () => {
    const { items } = JSON.parse(await cluster.request("GET", "/api/v1/pods")) as { items: Pod[] };
    return ["a", "b", "c"].map((node) => items.filter(({ spec }) => spec.nodeName === node).length);
  };
  await expect.poll(async () => (await podCounts()).sort(), { timeout: 60_000 }).toEqual([1, 2, 2]);
  expect(await cluster.kubectl("drain", "a", "--dry-run=client")).toContain("node/a drained");

  // The example workers are valid, and their Secret is the chart's.
  const workers = path.join(packageRoot, "deploy/kubernetes/workers/workers.yaml");
  const applied = await cluster.kubectl(
    "apply",
    "--dry-run=server",
    "-f",
    workers,
    "-o",
    "jsonpath={..secretRef.name}",
  );
  await cluster.kubectl("get", "secret", applied);
});
