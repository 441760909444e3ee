// Runs the TypeScript example of the page on retries. test/e2e/languages/python-hosts.test.ts runs the Python one.
import { readFileSync } from "node:fs";
import path from "node:path";
import { expect, onTestFinished, test } from "vitest";
import { startTestMesh } from "taskmesh/testing";
import { buildCli, packageRoot } from "../../support/built-cli.js";
import { codeBlocks } from "./code-blocks.js";
import { ShellCommand } from "./shell-command.js";

const folder = path.join(packageRoot, "docs/examples");
const blocks = (language: string) => codeBlocks("guide/retries.md", language);

test("the page quotes the program's file", () => {
  expect(readFileSync(path.join(folder, "retries.ts"), "utf8")).toContain(blocks("ts")[0]);
});

test("the program prints the page's output", { timeout: 300_000 }, async () => {
  buildCli();
  const mesh = await startTestMesh();
  onTestFinished(() => mesh.stop());
  const [command = ""] = blocks("sh");

  const program = new ShellCommand(command, folder, { TASKMESH_NODES: mesh.nodes[0] });

  expect([await program.expectExit()]).toEqual(blocks("text"));
});
