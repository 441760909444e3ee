// Runs the production scenario and the Kubernetes guide's procedures on the pods of the Helm chart.
import { afterAll, describe, expect } from "vitest";
import { describeProcedures } from "../chart/procedures.js";
import { PODS, Release, SKIP_REASON } from "../chart/release.js";
import { serverTests } from "../servers/server-tests.js";
import { type Platform, productionScenario } from "./scenario.js";

const BACKUP = "/data/backup.tgz";
const tests = serverTests(SKIP_REASON);
const release = new Release(tests.servers);
afterAll(() => release.remove());

const pods: Platform = {
  async install() {
    await release.install();
    return release.connectionString();
  },
  describeProcedures: () => describeProcedures(release, tests),
  // The same rollout removes the pod that the procedures have added.
  async rollOutUpgrade() {
    await release.taskmesh(PODS[0], "drain", "taskmesh-3", "--wait", "2m");
    await release.init("--replicas", "3", "--image", "registry.example.com/taskmesh:2");
    await release.upgrade("--wait");

    await release.taskmesh(PODS[0], "status", "--wait-ready");
    const inTurn = PODS.toReversed().flatMap((pod) => [`${pod} created`, `${pod} ready`]);
    expect(release.takeEvents()).toEqual(inTurn);
  },
  async loseMachine() {
    const pod = await release.concentrate();
    await release.pod(pod).lose();
    return async () => {
      await release.cluster.kubectl("delete", "pvc", `data-${pod}`, "--wait=false");
      await release.deletePods([pod], "--force");
      await release.waitUntilReady();

      expect(release.takeEvents()).toEqual([`${pod} created`, `${pod} ready`]);
    };
  },
  tokens: (...args) => release.exec(PODS[1], "taskmesh", "tokens", ...args),
  async backUp() {
    await release.exec(PODS[0], "taskmesh", "backup", BACKUP);
  },
  async restore() {
    await release.upgrade("--set", "maintenance=true");
    await release.deletePods(PODS);
    await release.waitUntilReady();
    await release.exec(PODS[0], "taskmesh", "restore", BACKUP, "--yes");
    for (const pod of PODS.slice(1))
      await release.exec(pod, "taskmesh", "restore", "--join", "--yes");
    await release.upgrade();
    await release.deletePods(PODS);
    await release.waitUntilReady();
  },
};

describe("a mesh on Kubernetes", () => productionScenario(pods, tests));
