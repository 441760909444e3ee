// Runs each recipe with its printed command against a real mesh, and checks that it prints what its page shows.
import {
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { afterAll, beforeAll, expect, onTestFinished, test } from "vitest";
import { startTestMesh, type TestMesh } from "taskmesh/testing";
import { hasPostgres, startPostgres } from "../../../bench/systems/postgres.js";
import { buildCli, packageRoot } from "../../support/built-cli.js";
import { codeBlocks, expectQuotes } from "./code-blocks.js";
import { ShellCommand } from "./shell-command.js";

const programsFolder = path.join(packageRoot, "docs/examples/recipes");
// test/e2e/languages/python-hosts.test.ts runs the Django recipe, and documents.test.ts the document service.
const recipes = readdirSync(path.join(packageRoot, "docs/recipes"))
  .map((page) => path.parse(page).name)
  .filter((recipe) => recipe !== "django" && recipe !== "documents");

let mesh: TestMesh;
beforeAll(async () => {
  buildCli();
  mesh = await startTestMesh();
}, 120_000);
afterAll(() => mesh.stop());

const codeBlockOf = (recipe: string, language: string) =>
  codeBlocks(`recipes/${recipe}.md`, language).join("");

function run(
  recipe: string,
  extraEnv: NodeJS.ProcessEnv = {},
  cwd = programsFolder,
): Promise<string> {
  const env = { TASKMESH_NODES: mesh.nodes[0], ...extraEnv };
  return new ShellCommand(`set -e\n${codeBlockOf(recipe, "sh")}`, cwd, env).expectExit();
}

test.for(recipes)("%s: the page quotes the program's file", (recipe) => {
  expectQuotes(`recipes/${recipe}.md`, "ts", `recipes/${recipe}.ts`);
});

test.for(recipes.filter((recipe) => !["webhooks", "mail-after-commit", "nestjs"].includes(recipe)))(
  "%s: the program prints the page's output",
  async (recipe) => {
    expect(await run(recipe)).toBe(codeBlockOf(recipe, "text"));
  },
);

test("mail-after-commit: only the sign-up that commits gets a mail", async (context) => {
  if (!hasPostgres()) context.skip("PostgreSQL is missing");
  const postgres = await startPostgres();
  onTestFinished(() => postgres.stop());

  const output = await run("mail-after-commit", { DATABASE_URL: `${postgres.url}/postgres` });

  expect(output).toBe(codeBlockOf("mail-after-commit", "text"));
});

test("nestjs: the program compiles, and its job runs on the mesh", async () => {
  // Use a separate project, because the compiler writes next to the source.
  const project = mkdtempSync(path.join(tmpdir(), "taskmesh-nestjs-"));
  onTestFinished(() => rmSync(project, { recursive: true }));
  const modules = path.join(project, "node_modules");
  mkdirSync(modules);
  symlinkSync(packageRoot, path.join(modules, "taskmesh"));
  for (const name of [".bin", "@nestjs", "@types", "bullmq"]) {
    symlinkSync(path.join(packageRoot, "node_modules", name), path.join(modules, name));
  }
  writeFileSync(path.join(project, "package.json"), '{ "type": "module" }');
  writeFileSync(
    path.join(project, "nestjs.ts"),
    readFileSync(path.join(programsFolder, "nestjs.ts")),
  );

  expect(await run("nestjs", {}, project)).toBe(codeBlockOf("nestjs", "text"));
  const client = await mesh.connect();
  const types = [];
  for await (const { type } of client.list({ queue: "mail" })) types.push(type);
  expect(types).toContain("bullmq:mail");
});

test("webhooks: every event is delivered, within the customer's rate limit", async () => {
  const lines = (await run("webhooks")).split("\n");

  expect(lines.toSorted()).toEqual(codeBlockOf("webhooks", "text").split("\n").toSorted());
  const client = await mesh.connect();
  const startsMs = [];
  for await (const { startedAt } of client.list({ queue: "webhooks", concurrencyKey: "acme" })) {
    startsMs.push(Number(startedAt));
  }
  // Five starts at two per second span two seconds; the margin covers a late first start.
  expect(Math.max(...startsMs) - Math.min(...startsMs)).toBeGreaterThan(1_500);
});
