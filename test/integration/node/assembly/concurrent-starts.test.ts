// Starts two processes as the same node simultaneously. Neither responds yet when the other checks for it, but
// only one may participate.
import { cpSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { afterAll, afterEach, beforeAll, beforeEach, expect, test } from "vitest";
import type { Config } from "../../../../src/platform/config/schema.js";
import { startMesh, type TestMesh } from "../../../support/start-mesh.js";

const REJECTED = [expect.stringContaining("another process is running as n1 at")];

let mesh: TestMesh;
let folder: string;
beforeAll(async () => {
  mesh = await startMesh({ nodes: 1 });
});
afterAll(() => mesh.close(), 60_000);
beforeEach(() => {
  folder = mkdtempSync(path.join(tmpdir(), "taskmesh-twins-"));
});
afterEach(() => rmSync(folder, { recursive: true }));

/**
 * Starts n1 on both data directories concurrently, at different addresses. Returns the error of each start that
 * failed.
 */
async function startBoth(
  dataDirs: readonly [string, string],
  overrides: Partial<Config> = {},
): Promise<readonly string[]> {
  const starts = dataDirs.map((dataDir, at) =>
    mesh.startNode(
      "n1",
      { ...overrides, nodes: { ...mesh.config.nodes, dataDir } },
      { portOf: `n${at + 2}` },
    ),
  );
  const outcomes = await Promise.allSettled(starts);
  const errors = outcomes.flatMap((outcome) =>
    outcome.status === "rejected" ? [String(outcome.reason)] : [],
  );
  for (const outcome of outcomes) if (outcome.status === "fulfilled") await outcome.value.stop();
  return errors;
}

test("only one of a data directory and its copy continues the log", async () => {
  const { dataDir } = mesh.config.nodes;
  await mesh.stopNode("n1");
  const isState = (file: string): boolean => !path.basename(file).startsWith("lock");
  cpSync(path.join(dataDir, "nodes"), path.join(folder, "nodes"), {
    recursive: true,
    filter: isState,
  });

  expect(await startBoth([dataDir, folder])).toEqual(REJECTED);
});

test("only one of two nodes with empty directories bootstraps the mesh", async () => {
  const folders = [path.join(folder, "a"), path.join(folder, "b")] as const;

  expect(await startBoth(folders, { mesh: "twins" })).toEqual(REJECTED);
});
