// Runs the example of the page on live output. test/e2e/browser/output.test.ts runs its code for browsers.
import path from "node:path";
import { expect, onTestFinished, test } from "vitest";
import { startTestMesh } from "taskmesh/testing";
import { buildCli, packageRoot } from "../../support/built-cli.js";
import { codeBlocks, expectQuotes } from "./code-blocks.js";
import { ShellCommand } from "./shell-command.js";

const folder = path.join(packageRoot, "docs/examples");
const blocks = (language: string) => codeBlocks("guide/streams.md", language);

test("the page quotes the program's file", () => {
  expectQuotes("guide/streams.md", "ts", "streams.ts");
});

test("the program prints the page's output", { timeout: 300_000 }, async () => {
  buildCli();
  const mesh = await startTestMesh();
  onTestFinished(() => mesh.stop());
  const [command = ""] = blocks("sh");

  const program = new ShellCommand(command, folder, { TASKMESH_NODES: mesh.nodes[0] });

  expect([await program.expectExit()]).toEqual(blocks("text"));
});
