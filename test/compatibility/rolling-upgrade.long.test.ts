// Upgrades each release to this build, node by node, under load from the release's own SDKs.
import { cpSync } from "node:fs";
import path from "node:path";
import { expect, onTestFinished, test } from "vitest";
import { SUPPORTED_VERSION } from "../../src/queue/state/mesh-version.js";
import { connect } from "../../src/sdk/client/index.js";
import { buildCli, packageRoot } from "../cli/built-cli.js";
import { waitFor } from "../support/wait-for.js";
import { MixedMesh, NODE_IDS, type StartedProcess, WAIT_TIMEOUT_MS } from "./mixed-mesh.js";
import {
  BUILD_TIMEOUT_MS,
  buildRelease,
  hasHistory,
  installReleasedPython,
  RELEASES,
} from "./releases.js";

const acknowledgedIds = ({ stdout }: StartedProcess) => stdout.split("\n").slice(0, -1);

test.skipIf(!hasHistory).for(RELEASES.filter(({ formatVersion }) => formatVersion >= 2))(
  "a rolling upgrade from format $formatVersion loses no task of released clients and workers (needs the git history)",
  { timeout: BUILD_TIMEOUT_MS },
  async (release) => {
    // Format 3 introduced steps and concurrency keys.
    const hasFormat3 = release.formatVersion >= 3;
    const mode = hasFormat3 ? "steps" : "plain";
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
    await waitFor("the released format is active", () =>
      http.supportsVersion(release.formatVersion),
    );
    const env = { TASKMESH_NODES: mesh.addresses.join(), MODE: mode };
    mesh.start("worker", python, ["-m", "taskmesh", "worker", "-A", "application"], env);
    const producers = [
      mesh.startProgram("typescript", oldBuild, "application.mjs", ["released", mode]),
      mesh.start("python", python, ["application.py"], env),
    ];
    if (hasFormat3) {
      // The current SDK must use unary calls until every node supports streams. Only its own worker runs its
      // type.
      producers.push(
        mesh.startProgram("current", packageRoot, "application.mjs", ["current", mode]),
      );
    }
    const expectProgressOf = async (producer: StartedProcess) => {
      const next = acknowledgedIds(producer).length + 10;
      const id = await Promise.race([
        waitFor(
          "more tasks are acknowledged",
          () => acknowledgedIds(producer)[next],
          WAIT_TIMEOUT_MS,
        ),
        producer.end.then(({ stderr }) => expect.fail(stderr)),
      ]);
      expect((await http.waitUntilFinished(id)).status).toBe("completed");
      if (!hasFormat3) return;
      expect(await http.expectOk("GET", `/tasks/${id}/steps`)).toMatchObject({
        steps: [{ name: "multiply" }, { name: "pause" }],
      });
    };
    const expectProgress = () => Promise.all(producers.map(expectProgressOf));
    const transferLeadershipTo = (id: string) =>
      waitFor(`${id} leads`, async () => {
        await http.call("POST", "/cluster/transfer", { to: id });
        return (await http.cluster()).leader?.id === id;
      });

    const client = await connect({ nodes: mesh.addresses, timeoutMs: WAIT_TIMEOUT_MS });
    onTestFinished(() => client.close());
    const keyed = { concurrencyKey: "tenant" };
    const setRule = () => client.queues.limit("keyed", { perKey: { ordered: true } });
    const submitAtomic = () =>
      client.submitMany([{ type: "process", data: "", queue: "atomic" }], { atomic: true });
    if (!hasFormat3) {
      // Nodes of format 2 would ignore these fields.
      for (const call of [
        setRule,
        () => client.submit("process", "", keyed),
        () => client.list(keyed)[Symbol.asyncIterator]().next(),
        () =>
          client.schedules.put("keyed", {
            cron: "@yearly",
            task: { type: "process", data: "", ...keyed },
          }),
      ]) {
        await expect(call()).rejects.toMatchObject({ code: "not_upgraded" });
      }
    }

    for (const id of NODE_IDS) {
      // Both builds lead the mixed mesh in turn.
      await transferLeadershipTo(id);
      await expectProgress();
      expect((await http.cluster()).version).toBe(release.formatVersion);
      await mesh.stop(id);
      mesh.startNode(id, packageRoot);
      await mesh.waitUntilReady();
      await transferLeadershipTo(id);
      await expectProgress();
      // An older node would store the valid items of an atomic batch.
      if (id !== NODE_IDS.at(-1)) {
        await expect(submitAtomic()).rejects.toMatchObject({ code: "not_upgraded" });
      }
      // An older node would stop at the log entry of a pause.
      if (id === NODE_IDS[0] && release.formatVersion < 4) {
        await expect(client.schedules.pause("any")).rejects.toMatchObject({ code: "not_upgraded" });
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
    const { perKey } = await setRule();
    await mesh.cli(oldBuild, "queue", "set", "keyed", "--weight", "2");
    expect(await client.queues.get("keyed")).toMatchObject({ weight: 2, perKey });

    for (const { child, end: exited } of producers) {
      child.stdin?.end();
      const { code, stderr } = await exited;
      expect(code, stderr).toBe(0);
    }
    await expect
      .poll(async () => (await http.tasksOf("default", "completed")).map(({ id }) => id).sort())
      .toEqual(producers.flatMap(acknowledgedIds).sort());
    await mesh.cli(oldBuild, "verify");
  },
);
