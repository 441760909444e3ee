// Two processes that start as one node at the same moment: neither answers yet when the other looks for it,
// and still one of them alone takes part.
import { cpSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { afterAll, afterEach, beforeAll, beforeEach, expect, test } from "vitest";
import type { Config } from "../../../src/platform/config/schema.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";

const REJECTED = [expect.stringContaining("another process is running as n1 at")];

let mesh: TestMesh;
let folder: string;
beforeAll(async () => {
  mesh = await startMesh({ nodes: 1 });
}, 60_000);
afterAll(() => mesh.close(), 60_000);
beforeEach(() => {
  folder = mkdtempSync(path.join(tmpdir(), "taskmesh-twins-"));
});
afterEach(() => rmSync(folder, { recursive: true }));

/** Starts n1 on both data folders at once, at addresses of their own; why it was refused, for each that was. */
async function startBoth(
  dataDirs: readonly [string, string],
  more: Partial<Config> = {},
): Promise<readonly string[]> {
  const starts = dataDirs.map((dataDir, at) =>
    mesh.startNode(
      "n1",
      { ...more, nodes: { ...mesh.config.nodes, dataDir } },
      { portOf: `n${at + 2}` },
    ),
  );
  const ends = await Promise.allSettled(starts);
  const refused = ends.flatMap((end) => (end.status === "rejected" ? [String(end.reason)] : []));
  for (const end of ends) if (end.status === "fulfilled") await end.value.stop();
  return refused;
}

test("of a data folder and its copy one goes on with the log", async () => {
  const { dataDir } = mesh.config.nodes;
  await mesh.stopNode("n1");
  const isState = (file: string): boolean => !path.basename(file).startsWith("lock");
  cpSync(path.join(dataDir, "nodes"), path.join(folder, "nodes"), {
    recursive: true,
    filter: isState,
  });

  expect(await startBoth([dataDir, folder])).toEqual(REJECTED);
}, 30_000);

test("of two with empty folders one founds the mesh", async () => {
  const folders = [path.join(folder, "a"), path.join(folder, "b")] as const;

  expect(await startBoth(folders, { mesh: "twins" })).toEqual(REJECTED);
}, 30_000);
