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

  test("the workers of the previous release run workflows on this build's mesh, and hand them over", async () => {
    const mesh = await startMesh(packageRoot);
    const histories = await recordHistories(mesh, LATEST_RELEASE);
    await expectHistoriesToFinish(mesh, histories, LATEST_RELEASE, python.interpreter);
  });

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
      stdout: "checked 1 task with steps of 0.6.0 or earlier: all can be converted\n",
    });
    const ids = await Promise.all([1, 2, 3].map(() => suspend("timer_wins")));
    const [stopped = "", repeated = "", cancelled = ""] = ids;
    const { code, stdout, stderr } = await check();
    expect({ code, stderr }).toEqual({
      code: 1,
      stderr: expect.stringContaining("3 of 4 tasks") as unknown,
    });
    for (const id of ids)
      expect(stdout).toMatch(new RegExp(`${id} +declared +scheduled +a native timer`));
    expect(stdout).not.toContain(convertible);
    const { steps } = await http.expectOk<{ steps: object[] }>("GET", `/tasks/${stopped}/steps`);

    await mesh.stop("worker");
    await upgradeNodes(mesh);
    expect(await http.expectOk("GET", `/tasks/${stopped}/steps`)).toMatchObject({ steps });
    await http.expectOk("DELETE", `/tasks/${cancelled}`);
    expect((await http.waitUntilFinished(cancelled)).status).toBe("cancelled");
    startWorker(packageRoot, "current");
    for (const id of [stopped, repeated]) {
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
  });
});
