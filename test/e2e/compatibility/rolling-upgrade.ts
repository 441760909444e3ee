// Upgrades releases to this build while their own SDKs use the mesh.
import { cpSync } from "node:fs";
import path from "node:path";
import { expect, onTestFinished, test } from "vitest";
import { SUPPORTED_VERSION } from "../../../src/queue/state/mesh-version.js";
import { connect } from "../../../src/sdk/client/index.js";
import { buildCli, packageRoot } from "../../support/built-cli.js";
import { waitFor } from "../../support/wait-for.js";
import { MixedMesh, NODE_IDS, type StartedProcess, WAIT_TIMEOUT_MS } from "./mixed-mesh.js";
import {
  BUILD_TIMEOUT_MS,
  buildRelease,
  hasHistory,
  installReleasedPython,
  type Release,
} from "./releases.js";
import { MINIMUM_VERSION } from "../../../src/contract/input/mesh-versions.js";

/** Call at the top level of a test file. */
export function upgradeTests(releases: readonly Release[]): void {
  const canRoll = ({ formatVersion }: Release) => formatVersion >= MINIMUM_VERSION;
  test.skipIf(!hasHistory).for(releases.filter(canRoll))(
    "a rolling upgrade from format $formatVersion loses no task of released clients and workers (needs the git history)",
    { timeout: 2 * BUILD_TIMEOUT_MS },
    upgradeNodeByNode,
  );
  test.skipIf(!hasHistory).for(releases.filter((release) => !canRoll(release)))(
    "format $formatVersion is upgraded by a full restart, and its SDKs still work (needs the git history)",
    { timeout: BUILD_TIMEOUT_MS },
    upgradeByFullRestart,
  );
}

const acknowledgedIds = ({ stdout }: StartedProcess) => stdout.split("\n").slice(0, -1);

async function startRelease(release: Release) {
  buildCli();
  const oldBuild = await buildRelease(release);
  const python = await installReleasedPython(release);
  const mesh = await MixedMesh.create();
  onTestFinished(() => mesh.close());
  const { http, folder } = mesh;
  cpSync(new URL("application.py", import.meta.url), path.join(folder, "application.py"));
  // The release rejects a type while its worker moves to another node.
  mesh.configure({ tasks: { acceptUnknownTypes: true } });
  await mesh.startAll(oldBuild);
  await waitFor("the released format is active", () => http.supportsVersion(release.formatVersion));

  // Format 3 introduced steps.
  const mode = release.formatVersion >= 3 ? "steps" : "plain";
  const producers: StartedProcess[] = [];
  const startApplications = () => {
    const env = { TASKMESH_NODES: mesh.addresses.join(), MODE: mode };
    mesh.start("worker", python, ["-m", "taskmesh", "worker", "-A", "application"], env);
    producers.push(
      mesh.startProgram("typescript", oldBuild, "application.mjs", ["released", mode]),
      mesh.start("python", python, ["application.py"], env),
    );
  };
  const expectProgressOf = async (producer: StartedProcess) => {
    const next = acknowledgedIds(producer).length + 1;
    const id = await Promise.race([
      waitFor(
        "more tasks are acknowledged",
        () => acknowledgedIds(producer)[next],
        WAIT_TIMEOUT_MS,
      ),
      producer.end.then(({ stderr }) => expect.fail(stderr)),
    ]);
    expect((await http.waitUntilFinished(id)).status).toBe("completed");
    if (mode === "plain") return;
    expect(await http.expectOk("GET", `/tasks/${id}/steps`)).toMatchObject({
      steps: [{ name: "multiply" }, { name: "pause" }],
    });
  };
  const expectProgress = () => Promise.all(producers.map(expectProgressOf));
  const expectNothingLost = async () => {
    for (const { child, end: exited } of producers) {
      child.stdin?.end();
      const { code, stderr } = await exited;
      expect(code, stderr).toBe(0);
    }
    await expect
      .poll(async () => (await http.tasksOf("default", "completed")).map(({ id }) => id).sort())
      .toEqual(producers.flatMap(acknowledgedIds).sort());
    await mesh.cli(oldBuild, "verify");
  };
  return { mesh, oldBuild, producers, startApplications, expectProgress, expectNothingLost };
}

async function upgradeNodeByNode(release: Release): Promise<void> {
  const { mesh, oldBuild, producers, startApplications, expectProgress, expectNothingLost } =
    await startRelease(release);
  const { http } = mesh;
  startApplications();
  // Only its own worker runs the current SDK's type.
  producers.push(
    mesh.startProgram("current", packageRoot, "application.mjs", ["current", "steps"]),
  );
  const transferLeadershipTo = (id: string) =>
    waitFor(`${id} leads`, async () => {
      await http.call("POST", "/cluster/transfer", { to: id });
      return (await http.cluster()).leader?.id === id;
    });

  const client = await connect({ nodes: mesh.addresses, timeoutMs: WAIT_TIMEOUT_MS });
  onTestFinished(() => client.close());
  const setRule = () => client.queues.limit("keyed", { perKey: { ordered: true } });
  const submitAtomic = () =>
    client.submitMany([{ type: "process", data: "", queue: "atomic" }], { atomic: true });
  const inbox = await client.submit("process", "", { queue: "inbox", delayMs: 3_600_000 });
  const queueEvent = (eventId: string) => client.sendEvent(inbox.id, "message", 1, { eventId });
  const retryFailed = () => client.retry(inbox.id, { failed: true });

  for (const id of NODE_IDS) {
    // Both builds lead the mixed mesh in turn.
    await transferLeadershipTo(id);
    await expectProgress();
    expect((await http.cluster()).version).toBe(release.formatVersion);
    if (release.formatVersion < 6)
      await expect(queueEvent(id)).rejects.toMatchObject({ code: "not_upgraded" });
    if (release.formatVersion < 7)
      await expect(retryFailed()).rejects.toMatchObject({ code: "not_upgraded" });
    await mesh.stop(id);
    mesh.startNode(id, packageRoot);
    await mesh.waitUntilReady();
    await transferLeadershipTo(id);
    await expectProgress();
    // A node before format 5 would store the valid items of an atomic batch.
    if (release.formatVersion < 5 && id !== NODE_IDS.at(-1)) {
      await expect(submitAtomic()).rejects.toMatchObject({ code: "not_upgraded" });
    }
  }
  await mesh.stop("gateway");
  mesh.startGateway(packageRoot);
  await waitFor(
    "the current format is active",
    () => http.supportsVersion(SUPPORTED_VERSION),
    WAIT_TIMEOUT_MS,
  );
  await expectProgress();
  expect(await http.tasksOf("atomic")).toEqual([]);
  await submitAtomic();
  for (const eventId of ["1", "2"]) await queueEvent(eventId);
  expect(await client.steps(inbox.id)).toMatchObject([{ name: "message" }, { name: "message#2" }]);
  await client.cancel(inbox.id);
  expect((await retryFailed()).status).toBe("scheduled");
  await client.cancel(inbox.id);
  const { perKey } = await setRule();
  await mesh.cli(oldBuild, "queue", "set", "keyed", "--weight", "2");
  expect(await client.queues.get("keyed")).toMatchObject({ weight: 2, perKey });
  await expectNothingLost();
}

async function upgradeByFullRestart(release: Release): Promise<void> {
  const { mesh, startApplications, expectProgress, expectNothingLost } =
    await startRelease(release);
  const { http } = mesh;

  // A single upgraded node returns the leadership, and leaves the log readable for the others.
  await mesh.stop("n1");
  const upgraded = mesh.startNode("n1", packageRoot);
  await mesh.waitUntilReady();
  await waitFor("n1 declines to lead", async () => {
    await http.call("POST", "/cluster/transfer", { to: "n1" });
    return upgraded.stdout.includes("upgrade every node to release 0.2 first");
  });
  await mesh.waitUntilReady();
  const { id } = await http.submit({ type: "process", data: 1, queue: "mixed" });
  expect((await http.cluster()).version).toBe(release.formatVersion);

  await mesh.killAll();
  await mesh.startAll(packageRoot);
  startApplications();
  await expectProgress();
  expect((await http.waitUntilFinished(id)).status).toBe("completed");
  expect((await http.cluster()).version).toBe(SUPPORTED_VERSION);
  await expectNothingLost();
}
