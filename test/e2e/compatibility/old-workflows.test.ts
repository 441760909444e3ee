// Workflows that the workers of a release have left unfinished continue on this build's workers.
import { describe, expect, onTestFinished, test } from "vitest";
import { SUPPORTED_VERSION } from "../../../src/queue/state/mesh-version.js";
import { buildCli, packageRoot } from "../../support/built-cli.js";
import { waitFor } from "../../support/wait-for.js";
import { PythonPackage } from "../languages/python-package.js";
import { expectHistoriesToFinish, recordHistories, SINCE } from "./histories.js";
import { MixedMesh } from "./mixed-mesh.js";
import {
  BUILD_TIMEOUT_MS,
  buildRelease,
  hasHistory,
  LATEST_RELEASE,
  RELEASE_WITH_OLD_STEPS,
  RELEASES,
} from "./releases.js";
import { startWorker, WORKFLOWS_PROGRAM } from "./stored-workflows.js";

const python = new PythonPackage();

async function startMesh(build: string): Promise<MixedMesh> {
  buildCli();
  const mesh = await MixedMesh.create(["n1"]);
  onTestFinished(() => mesh.close());
  await mesh.cli(build, "keys", "new");
  mesh.configure({ encryption: { keysFile: "keys.json" } });
  await mesh.startAll(build);
  await mesh.http.expectOk("POST", "/queues/paused/pause");
  return mesh;
}

async function upgradeNodes(mesh: MixedMesh): Promise<void> {
  await mesh.stop("gateway");
  await mesh.stop("n1");
  await mesh.startAll(packageRoot);
  await waitFor("the current format is active", () => mesh.http.supportsVersion(SUPPORTED_VERSION));
}

describe.skipIf(!hasHistory)("with the git history", { timeout: 2 * BUILD_TIMEOUT_MS }, () => {
  test.each(RELEASES.filter(({ formatVersion }) => formatVersion >= SINCE.workflows))(
    "the workflows of format $formatVersion keep their results and keys",
    async (release) => {
      const mesh = await startMesh(await buildRelease(release));
      const histories = await recordHistories(mesh, release);
      await upgradeNodes(mesh);
      await expectHistoriesToFinish(mesh, histories, release, python.interpreter);
    },
  );

  test.each([RELEASE_WITH_OLD_STEPS, LATEST_RELEASE])(
    "the workers of format $formatVersion run workflows on this build's mesh, and hand them over",
    async (release) => {
      const mesh = await startMesh(packageRoot);
      const histories = await recordHistories(mesh, release);
      await expectHistoriesToFinish(mesh, histories, release, python.interpreter);
    },
  );

  test("a task that cannot be converted is listed before the upgrade, and stops after it", async () => {
    const oldBuild = await buildRelease(RELEASE_WITH_OLD_STEPS);
    const mesh = await startMesh(oldBuild);
    const { http } = mesh;
    const check = () =>
      mesh.start("check", process.execPath, [`${packageRoot}/dist/cli/child.js`, "upgrade-check"])
        .end;
    const startWorker = (build: string, name: string) =>
      mesh.startProgram("worker", build, "handlers.mjs", [name]);
    const suspend = async (name: string): Promise<string> => {
      const { id } = await waitFor("the type has a worker", () =>
        http.submit({ type: "declared", data: { name } }),
      );
      await expect
        .poll(() => http.task(id))
        .toMatchObject({ suspension: { events: ["upgraded"] } });
      return id;
    };
    startWorker(oldBuild, "released");
    const convertible = await suspend("pipelines");
    expect(await check()).toMatchObject({
      code: 0,
      stdout: "checked 1 task with steps: all can be converted\n",
    });
    const ids = await Promise.all([1, 2, 3].map(() => suspend("timer_wins")));
    const [finishedByOld = "", repeated = "", cancelled = ""] = ids;
    const { code, stdout, stderr } = await check();
    expect({ code, stderr }).toEqual({
      code: 1,
      stderr: expect.stringContaining("3 of 4 tasks") as unknown,
    });
    for (const id of ids)
      expect(stdout).toMatch(new RegExp(`${id} +declared +scheduled +a native timer`));
    expect(stdout).not.toContain(convertible);
    const { steps } = await http.expectOk<{ steps: object[] }>(
      "GET",
      `/tasks/${finishedByOld}/steps`,
    );

    await mesh.stop("worker");
    await upgradeNodes(mesh);
    expect(await http.expectOk("GET", `/tasks/${finishedByOld}/steps`)).toMatchObject({ steps });
    await http.expectOk("DELETE", `/tasks/${cancelled}`);
    expect((await http.waitUntilFinished(cancelled)).status).toBe("cancelled");
    startWorker(packageRoot, "current");
    for (const id of [finishedByOld, repeated]) {
      await http.expectOk("POST", `/tasks/${id}/events/upgraded`, {});
      const error = { message: expect.stringMatching(/a native timer.*--from-step/) as unknown };
      expect(await http.waitUntilFinished(id)).toMatchObject({
        status: "dead",
        stopped: true,
        error,
      });
    }

    // The retry removes the problem. The new run races the timer again, and stops for that reason.
    await http.expectOk("POST", `/tasks/${repeated}/retry?fromStep=after%20timer`);
    expect((await http.waitUntilFinished(repeated)).error?.message).toContain("after timer");
    await mesh.stop("worker");
    startWorker(oldBuild, "released");
    await http.expectOk("POST", `/tasks/${finishedByOld}/retry`);
    expect((await http.waitUntilFinished(finishedByOld)).result).toEqual({
      outcome: ["timer", "released"],
      last: "released",
    });
  });

  test("a worker of this build waits for the upgrade, and a worker of 0.6.0 then leaves its task alone", async () => {
    const oldBuild = await buildRelease(RELEASE_WITH_OLD_STEPS);
    const mesh = await startMesh(oldBuild);
    const { http } = mesh;
    const attemptsOf = async (id: string): Promise<number> => (await http.task(id)).history.length;
    const changeWorker = async (build: string, name: string): Promise<void> => {
      await mesh.stop(WORKFLOWS_PROGRAM);
      await startWorker(mesh, build, name);
    };
    await startWorker(mesh, oldBuild, "released");
    const { id } = await http.submit({ type: "approvals", maxAttempts: 1, data: null });
    const waitsFor = (event: string) =>
      expect.poll(() => http.task(id)).toMatchObject({ suspension: { events: [event] } });
    const expectHandedBack = async (event: string): Promise<void> => {
      const attempts = await attemptsOf(id);
      await http.expectOk("POST", `/tasks/${id}/events/${event}`, {});
      await expect.poll(() => attemptsOf(id)).toBeGreaterThan(attempts + 1);
    };
    await waitsFor("first");

    await changeWorker(packageRoot, "current");
    await expectHandedBack("first");
    expect(await http.expectOk("GET", `/tasks/${id}/steps`)).toMatchObject({
      steps: { length: 2 },
    });
    await upgradeNodes(mesh);
    await waitsFor("second");

    await changeWorker(oldBuild, "released");
    await expectHandedBack("second");
    await changeWorker(packageRoot, "current");
    expect((await http.waitUntilFinished(id)).result).toEqual(["released", "current", "current"]);
  });
});
