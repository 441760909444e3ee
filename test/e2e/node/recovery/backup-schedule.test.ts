// Tests scheduled backups on real nodes: the schedule, retention and the reported problems.
import { existsSync, readdirSync, renameSync, rmSync, writeFileSync } from "node:fs";
import path from "node:path";
import { afterEach, beforeAll, expect, test } from "vitest";
import type { AttentionJson } from "../../../../src/contract/resources/attention.js";
import { readManifest } from "../../../../src/node/recovery/backup-file.js";
import { RegistryKeys } from "../../../../src/platform/discovery/keys.js";
import { buildCli } from "../../../support/built-cli.js";
import { startMesh, type TestMesh } from "../../../support/start-mesh.js";
import { waitFor } from "../../../support/wait-for.js";

const BACKUPS = { intervalMs: 1_000, keep: 2 };

let mesh: TestMesh;
beforeAll(() => buildCli(), 120_000);
afterEach(() => mesh.close(), 60_000);

const pathOf = (name = ""): string => path.join(mesh.config.nodes.dataDir, "backups", name);
const filesOf = (id: string): string[] =>
  readdirSync(pathOf()).filter((name) => name.startsWith(`test-${id}-2`));

async function problem(): Promise<string | undefined> {
  const { problems } = await mesh.http.expectOk<AttentionJson>("GET", "/attention");
  return problems.find(({ kind }) => kind === "overdue-backup")?.message;
}

test("retention deletes only this node's backups of this mesh, and a failure is reported until it ends", async () => {
  mesh = await startMesh({ nodes: 1, backups: BACKUPS });
  const first = await waitFor("there is a backup", () => filesOf("n1")[0]);
  const others = [
    `test-n1-1999-01-01T000000.000Z-${"0".repeat(26)}.tgz`,
    first.replace("n1", "n1-b"),
    "test-n1-manual.tgz",
  ];
  for (const name of others) writeFileSync(pathOf(name), "");

  await waitFor("it is replaced", () => !existsSync(pathOf(first)) && filesOf("n1").length === 2);
  await mesh.stopNode("n1");

  expect(readdirSync(pathOf()).sort()).toEqual([...others, ...filesOf("n1")].sort());
  expect(await readManifest(pathOf(filesOf("n1")[0]))).toMatchObject({ nodeId: "n1" });
  renameSync(pathOf(), `${pathOf()}.old`);
  writeFileSync(pathOf(), "not a directory");
  await mesh.startNode("n1");
  expect(await waitFor("it is reported", problem)).toMatch(/backup of n1 is failing: EEXIST/);
  rmSync(pathOf());
  await waitFor("the problem ends", async () => (await problem()) === undefined);
});

test("a restart continues the schedule", async () => {
  mesh = await startMesh({ nodes: 1, backups: { intervalMs: 3_600_000 } });
  const schedule = () =>
    waitFor("the node publishes its last backup", async () => {
      const key = new RegistryKeys("test").node("n1");
      const record = await mesh.redis.withClient((redis) => redis.get(key));
      return /"backupAtMs":\d+,"backupDeadlineMs":\d+/.exec(record ?? "")?.[0];
    });
  const before = await schedule();

  await mesh.stopNode("n1");
  await mesh.startNode("n1");

  expect(await schedule()).toBe(before);
  expect(filesOf("n1")).toHaveLength(1);
});

test("a partitioned node takes no backup, and is reported as overdue", async () => {
  mesh = await startMesh();
  await mesh.stopNode("n3");
  for (const peer of ["n1", "n2"]) mesh.faults.cut("n3", peer);
  await mesh.startNode("n3", { backups: BACKUPS });

  expect(await waitFor("it is reported", problem)).toContain("backup of n3 is overdue");
  expect(filesOf("n3")).toEqual([]);

  mesh.faults.heal();
  await waitFor("it takes a backup", () => filesOf("n3")[0]);
});
