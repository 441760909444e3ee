// Upgrades the latest release to this build, node by node, while applications of both use the mesh.
import { cpSync } from "node:fs";
import path from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { expect, onTestFinished, test } from "vitest";
import { SUPPORTED_VERSION } from "../../../src/queue/state/mesh-version.js";
import { buildCli, packageRoot } from "../../support/built-cli.js";
import type { MeshHttp, TaskView } from "../../support/mesh-http.js";
import { waitFor } from "../../support/wait-for.js";
import { MixedMesh, NODE_IDS, type StartedProcess, WAIT_TIMEOUT_MS } from "./mixed-mesh.js";
import {
  BUILD_TIMEOUT_MS,
  buildRelease,
  hasHistory,
  installReleasedPython,
  LATEST_RELEASE,
} from "./releases.js";

const CALL_INTERVAL_MS = 200;

test.skipIf(!hasHistory)(
  "a rolling upgrade fails no call and loses no task (needs the git history)",
  { timeout: 2 * BUILD_TIMEOUT_MS },
  async () => {
    buildCli();
    const oldBuild = await buildRelease(LATEST_RELEASE);
    const python = await installReleasedPython(LATEST_RELEASE);
    const mesh = await MixedMesh.create();
    onTestFinished(() => mesh.close());
    const { http } = mesh;
    // A producer can start before its worker. The gateway waits for a leader, as in the production setup.
    mesh.configure({
      tasks: { acceptUnknownTypes: true },
      gateway: { port: mesh.ports.at(-1), retryForMs: 10_000 },
    });
    await mesh.startAll(oldBuild);
    const producers = startApplications(mesh, oldBuild, python);
    const expectProgress = () => Promise.all(producers.map((one) => expectProgressOf(one, http)));
    const transferLeadershipTo = (id: string) =>
      waitFor(`${id} leads`, async () => {
        await http.call("POST", "/cluster/transfer", { to: id });
        return (await http.cluster()).leader?.id === id;
      });

    const stopCalling = keepCalling(http);
    for (const id of NODE_IDS) {
      // Both builds lead the mixed mesh in turn.
      await transferLeadershipTo(id);
      await expectProgress();
      expect((await http.cluster()).version).toBe(LATEST_RELEASE.formatVersion);
      await mesh.stop(id);
      mesh.startNode(id, packageRoot);
      await mesh.waitUntilReady();
      await transferLeadershipTo(id);
      await expectProgress();
    }
    expect(await stopCalling()).toEqual([]);
    await mesh.stop("gateway");
    mesh.startGateway(packageRoot);
    await waitFor(
      "the current format is active",
      () => http.supportsVersion(SUPPORTED_VERSION),
      WAIT_TIMEOUT_MS,
    );
    await expectProgress();

    // The release's CLI keeps the settings that it does not change.
    const { perKey } = await http.expectOk<{ perKey: object }>("PUT", "/queues/keyed", {
      perKey: { ordered: true },
    });
    await mesh.cli(oldBuild, "queue", "set", "keyed", "--weight", "2");
    expect(await http.expectOk("GET", "/queues/keyed")).toMatchObject({ weight: 2, perKey });
    await expectNoFailure(producers, http);
    await mesh.cli(oldBuild, "verify");
  },
);

/** Returns the producers. */
function startApplications(mesh: MixedMesh, oldBuild: string, python: string): StartedProcess[] {
  cpSync(new URL("application.py", import.meta.url), path.join(mesh.folder, "application.py"));
  const env = { TASKMESH_NODES: mesh.addresses.join() };
  mesh.start("worker", python, ["-m", "taskmesh", "worker", "-A", "application"], env);
  return [
    mesh.start("python", python, ["application.py"], env),
    mesh.startProgram("released", oldBuild, "application.mjs", ["released"]),
    mesh.startProgram("current", packageRoot, "application.mjs", ["current"]),
  ];
}

/** Submits and reads tasks through the gateway, without retries. Returns a function that stops and lists the failures. */
function keepCalling(http: MeshHttp): () => Promise<unknown[]> {
  const failures: unknown[] = [];
  const stopped = new AbortController();
  const callOnce = async (): Promise<void> => {
    const task = { type: "process", data: 1, queue: "http" };
    const submitted = await http.call<TaskView>("POST", "/tasks", task);
    const last =
      submitted.status === 201 ? await http.call("GET", `/tasks/${submitted.body.id}`) : submitted;
    if (last.status !== 200) failures.push(last.body);
  };
  const calling = (async () => {
    while (!stopped.signal.aborted) {
      await callOnce().catch((error: unknown) => failures.push(error));
      await sleep(CALL_INTERVAL_MS);
    }
    return failures;
  })();
  const stop = (): Promise<unknown[]> => {
    stopped.abort();
    return calling;
  };
  onTestFinished(() => void stop());
  return stop;
}

const acknowledgedIds = ({ stdout }: StartedProcess) => stdout.split("\n").slice(0, -1);

async function expectProgressOf(producer: StartedProcess, http: MeshHttp): Promise<void> {
  const next = acknowledgedIds(producer).length + 1;
  const id = await Promise.race([
    waitFor("more tasks are acknowledged", () => acknowledgedIds(producer)[next], WAIT_TIMEOUT_MS),
    producer.end.then(({ stderr }) => expect.fail(stderr)),
  ]);
  expect((await http.waitUntilFinished(id)).status).toBe("completed");
  expect(await http.expectOk("GET", `/tasks/${id}/steps`)).toMatchObject({
    steps: [{ name: "multiply" }, { name: "pause" }],
  });
}

/** A failed call ends a producer with an error. In a handler, it fails the attempt. */
async function expectNoFailure(
  producers: readonly StartedProcess[],
  http: MeshHttp,
): Promise<void> {
  for (const { child, end } of producers) {
    child.stdin?.end();
    const { code, stderr } = await end;
    expect(code, stderr).toBe(0);
  }
  await expect
    .poll(async () => (await http.tasksOf("default", "completed")).map(({ id }) => id).sort())
    .toEqual(producers.flatMap(acknowledgedIds).sort());
  const attempts = (await http.tasksOf("default")).flatMap(({ history }) => history);
  expect(attempts.length).toBeGreaterThan(0);
  expect(attempts.filter(({ outcome }) => outcome === "failed")).toEqual([]);
}
