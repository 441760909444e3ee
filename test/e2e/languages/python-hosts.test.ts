// The Python tests that start web servers, process pools and Django projects.
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { expect, onTestFinished, test, type TestContext } from "vitest";
import { startTestMesh } from "taskmesh/testing";
import { hasPostgres, startPostgres } from "../../../bench/systems/postgres.js";
import { packageRoot } from "../../support/built-cli.js";
import { codeBlocks, expectQuotes } from "../docs/code-blocks.js";
import { ShellCommand } from "../docs/shell-command.js";
import {
  FIXTURE_TESTS,
  HOST_TESTS,
  LOAD_TESTS,
  PythonPackage,
  RUN_TIMEOUT_MS,
} from "./python-package.js";

const python = new PythonPackage();

test(
  "works in web servers and with a process pool",
  { timeout: RUN_TIMEOUT_MS },
  async (context) => {
    python.skipIfMissing(context);
    await python.testWithMesh(HOST_TESTS, 1);
  },
);

test(
  "runs workflows, and reports spans and errors",
  { timeout: RUN_TIMEOUT_MS },
  async (context) => {
    python.skipIfMissing(context);
    await python.testWithoutMesh(FIXTURE_TESTS);
  },
);

test("gives each of 20,000 calls its turn", { timeout: 2 * RUN_TIMEOUT_MS }, async (context) => {
  python.skipIfMissing(context);
  await python.testWithoutMesh(LOAD_TESTS);
});

test("reports errors to Sentry 2", { timeout: RUN_TIMEOUT_MS }, async (context) => {
  python.skipIfMissing(context);
  const selection = "defaults_of_sentry or (dead_task and process)";
  const args = ["tests/test_observability.py", "-k", selection];
  await python.testWithOverlay("requirements-sentry2.txt", args);
});

test("works in Django", { timeout: RUN_TIMEOUT_MS }, async (context) => {
  python.skipIfMissing(context);
  if (!hasPostgres()) context.skip("PostgreSQL is missing");
  await python.testDjango(await postgresUrl(context));
});

test("the Django recipe prints the page's output", { timeout: RUN_TIMEOUT_MS }, async (context) => {
  python.skipIfMissing(context);
  const blocks = (language: string) => codeBlocks("recipes/django.md", language);
  const folder = path.join(packageRoot, "docs/examples/recipes");
  expectQuotes("recipes/django.md", "python", "recipes/signup.py");
  const mesh = await startTestMesh();
  onTestFinished(() => mesh.stop());
  const env = {
    TASKMESH_NODES: mesh.nodes[0],
    PATH: [path.dirname(python.interpreter), process.env["PATH"]].join(path.delimiter),
  };
  const [worker = "", client = ""] = blocks("sh");

  await new ShellCommand(worker, folder, env).waitForOutput("takes tasks");

  expect([await new ShellCommand(client, folder, env).expectExit()]).toEqual(blocks("text"));
});

test("the retry example prints the page's output", { timeout: RUN_TIMEOUT_MS }, async (context) => {
  python.skipIfMissing(context);
  const blocks = (language: string) => codeBlocks("guide/retries.md", language);
  const program = readFileSync(path.join(packageRoot, "docs/examples/retries.py"), "utf8");
  expect(program).toContain(blocks("python")[0]);
  // The program writes to its working directory.
  const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-retries-"));
  onTestFinished(() => rmSync(folder, { recursive: true }));
  writeFileSync(path.join(folder, "retries.py"), program);
  const mesh = await startTestMesh();
  onTestFinished(() => mesh.stop());
  const env = {
    TASKMESH_NODES: mesh.nodes[0],
    PATH: [path.dirname(python.interpreter), process.env["PATH"]].join(path.delimiter),
  };
  const [worker = "", client = ""] = (blocks("sh")[1] ?? "").split("\n");

  await new ShellCommand(worker, folder, env).waitForOutput("takes tasks");

  expect([await new ShellCommand(client, folder, env).expectExit()]).toEqual(blocks("text"));
});

async function postgresUrl(context: TestContext): Promise<string> {
  const postgres = await startPostgres();
  context.onTestFinished(() => postgres.stop());
  return postgres.url;
}
