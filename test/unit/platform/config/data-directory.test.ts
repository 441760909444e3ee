import { existsSync, mkdirSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { expect, onTestFinished, test } from "vitest";
import { ignoreInGit } from "../../../../src/platform/config/data-directory.js";

test.each([
  ["redis", true],
  ["src", false],
  [".git", false],
])("a data directory that also holds %s is ignored by git: %s", (entry, isIgnored) => {
  const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-data-"));
  onTestFinished(() => rmSync(folder, { recursive: true }));
  for (const name of ["nodes", entry]) mkdirSync(path.join(folder, name));

  ignoreInGit(folder);

  expect(existsSync(path.join(folder, ".gitignore"))).toBe(isIgnored);
});
