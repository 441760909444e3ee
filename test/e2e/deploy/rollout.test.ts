// Tests rollouts of the production overlay under the real StatefulSet controller. The test reports pod status
// as a kubelet would.
import path from "node:path";
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { packageRoot } from "../../support/built-cli.js";
import { waitFor } from "../../support/wait-for.js";
import { type ControlPlane, missingTools, startControlPlane } from "./control-plane.js";

const CORE_API = "/api/v1/namespaces/taskmesh";
const STATEFULSETS_API = "/apis/apps/v1/namespaces/taskmesh/statefulsets";
const CONTROLLER = "system:serviceaccount:kube-system:statefulset-controller";
const TIMEOUT_MS = 240_000;

const cleanups: (() => unknown)[] = [];
let cluster: ControlPlane;

interface Resource {
  readonly metadata: { readonly uid: string };
  readonly status: { readonly replicas: number };
}

const get = async (url: string): Promise<Resource> =>
  JSON.parse(await cluster.request("GET", url)) as Resource;

const uidOf = (pod: string): Promise<string> =>
  waitFor(`${pod} exists`, async () => (await get(`${CORE_API}/pods/${pod}`)).metadata.uid);

/** By default the pod has been in this state for longer than minReadySeconds. */
async function setReady(
  pod: string,
  isReady: boolean,
  sinceMs = Date.now() - 60_000,
): Promise<void> {
  await uidOf(pod);
  const condition = {
    type: "Ready",
    status: isReady ? "True" : "False",
    lastTransitionTime: new Date(sinceMs),
  };
  await cluster.request("PATCH", `${CORE_API}/pods/${pod}/status`, {
    status: { phase: "Running", conditions: [condition] },
  });
}

async function waitUntilReplaced(pod: string, oldUid: string | undefined): Promise<void> {
  await waitFor(
    `${pod} is replaced`,
    async () => {
      // After rejected deletions the controller backs off for minutes, unless the StatefulSet changes.
      const statefulSet = `statefulset/${pod.replace(/-\d+$/, "")}`;
      await cluster.kubectl("annotate", "--overwrite", statefulSet, `retry=${Date.now()}`);
      return (await uidOf(pod)) !== oldUid;
    },
    TIMEOUT_MS / 3,
  );
}

/** Whether the guard would stop the controller from deleting the pod. */
function isGuarded(pod: string): Promise<boolean> {
  return cluster.kubectl("delete", "pod", pod, "--dry-run=server", `--as=${CONTROLLER}`).then(
    () => false,
    (error: unknown) => String(error).includes("the rollout waits"),
  );
}

describe.skipIf(missingTools.length > 0)(
  "a rollout (needs etcd, kube-apiserver, kube-controller-manager, kubectl and helm)",
  { timeout: TIMEOUT_MS },
  () => {
    beforeAll(async () => {
      cluster = await startControlPlane((cleanup) => cleanups.push(cleanup));
      await cluster.kubectl(
        "apply",
        "-f",
        path.join(packageRoot, "deploy/kubernetes/rollout-guard.yaml"),
      );
      await cluster.kubectl("apply", "-k", path.join(packageRoot, "deploy/kubernetes/production"));
    }, TIMEOUT_MS);
    afterAll(async () => {
      for (const cleanup of cleanups.toReversed()) await cleanup();
    });

    test.for(["node", "redis"])(
      "of %s pauses while pod 0 is not ready, then completes",
      async (statefulSet) => {
        const pods = [0, 1, 2].map((ordinal) => `${statefulSet}-${ordinal}`);
        for (const pod of pods) await setReady(pod, pod !== `${statefulSet}-0`);
        const before = await Promise.all(pods.map(uidOf));
        await waitFor("the policy is loaded", () => isGuarded(`${statefulSet}-2`));

        await cluster.kubectl("rollout", "restart", `statefulset/${statefulSet}`);
        const events = `${CORE_API}/events?fieldSelector=involvedObject.name=${statefulSet}`;
        await waitFor("the controller has tried to delete a pod", async () =>
          /(Failed|Successful)Delete/.test(await cluster.request("GET", events)),
        );
        expect(await Promise.all(pods.map(uidOf))).toEqual(before);

        await setReady(`${statefulSet}-0`, true);
        for (const ordinal of [2, 1, 0]) {
          await waitUntilReplaced(`${statefulSet}-${ordinal}`, before[ordinal]);
          await setReady(`${statefulSet}-${ordinal}`, true);
        }
      },
    );

    test("waits for minReadySeconds", async () => {
      await waitFor("all pods are available", async () => !(await isGuarded("node-1")));

      await setReady("node-2", true, Date.now() + 3_600_000);

      await expect.poll(() => isGuarded("node-1")).toBe(true);
      await setReady("node-2", true);
    });

    test("of a release that never becomes ready can be undone", async () => {
      const healthyUids = await Promise.all(["node-0", "node-1"].map(uidOf));
      const oldUid = await uidOf("node-2");
      await cluster.kubectl("set", "image", "statefulset/node", "node=taskmesh:broken");
      await waitUntilReplaced("node-2", oldUid);
      const brokenUid = await uidOf("node-2");

      await cluster.kubectl("rollout", "undo", "statefulset/node");

      await waitUntilReplaced("node-2", brokenUid);
      expect(await Promise.all(["node-0", "node-1"].map(uidOf))).toEqual(healthyUids);
    });

    test("guard lets operators scale down and delete pods while one is not ready", async () => {
      await cluster.kubectl("scale", "statefulset/node", "--replicas=4");
      await setReady("node-3", true);
      const replicas = async (): Promise<number> =>
        (await get(`${STATEFULSETS_API}/node`)).status.replicas;
      await expect.poll(replicas).toBe(4);

      await cluster.kubectl("scale", "statefulset/node", "--replicas=3");

      await expect.poll(replicas).toBe(3);
      expect(await isGuarded("node-1")).toBe(true);
      await cluster.kubectl("delete", "pod", "node-1", "--wait=false");
    });
  },
);
