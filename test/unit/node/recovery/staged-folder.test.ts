// Tests that recovery creates a data folder atomically, even if it is killed partway through.
import {
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { afterEach, beforeEach, expect, test } from "vitest";
import { listDisks, StagedFolder } from "../../../../src/node/recovery/disks.js";

let nodes: string;
let folder: string;
beforeEach(() => {
  nodes = mkdtempSync(path.join(tmpdir(), "taskmesh-new-"));
  folder = path.join(nodes, "n1");
});
afterEach(() => rmSync(nodes, { recursive: true }));

test("an incomplete folder is invisible to nodes and does not block the next recovery", async () => {
  const killed = await StagedFolder.begin(folder);
  writeFileSync(path.join(killed.stagingDir, "identity"), "half");
  expect(existsSync(folder)).toBe(false);
  expect(await listDisks(nodes)).toEqual([]);

  const created = await StagedFolder.begin(folder);
  expect(readdirSync(created.stagingDir)).toEqual([]);
  writeFileSync(path.join(created.stagingDir, "identity"), "whole");
  await created.commit();
  await created.discard();

  expect(readFileSync(path.join(folder, "identity"), "utf8")).toBe("whole");
  expect(readdirSync(nodes)).toEqual(["n1"]);
});

test("only one of two concurrent recoveries commits its folder, which stays intact", async () => {
  const [first, second] = [await StagedFolder.begin(folder), await StagedFolder.begin(folder)];
  writeFileSync(path.join(first.stagingDir, "identity"), "first");
  writeFileSync(path.join(second.stagingDir, "identity"), "second");

  await first.commit();

  await expect(second.commit()).rejects.toThrow();
  expect(readFileSync(path.join(folder, "identity"), "utf8")).toBe("first");
});

test("a recovery never replaces an existing folder", async () => {
  const created = await StagedFolder.begin(folder);
  mkdirSync(folder);
  writeFileSync(path.join(folder, "identity"), "came meanwhile");

  await expect(created.commit()).rejects.toThrow("is not empty");
  await expect(StagedFolder.begin(folder)).rejects.toThrow("is not empty");
  expect(readFileSync(path.join(folder, "identity"), "utf8")).toBe("came meanwhile");
});
