// Builds the manual's site, and checks that broken links fail the build.
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { beforeEach, expect, onTestFinished, test } from "vitest";
import { write, writePages } from "../../../docs/site/pages.mjs";
import { renderSite } from "../../../docs/site/site.mjs";
import { packageRoot } from "../../support/built-cli.js";
import { runProgram } from "../../support/run-program.js";

const TIMEOUT_MS = 600_000;

beforeEach(async (context) => {
  const check = "import ensurepip, sys, venv; sys.exit(sys.version_info < (3, 15))";
  const { ok } = await runProgram("python3", ["-c", check]);
  if (!ok) context.skip("Python 3.15 with venv is missing");
});

const read = (file: string) => readFileSync(path.join(packageRoot, file), "utf8");

/** Builds a manual whose only content is `text`, and returns the HTML of that page. */
async function buildPage(text: string): Promise<string> {
  const workDir = mkdtempSync(path.join(tmpdir(), "taskmesh-site-"));
  onTestFinished(() => rmSync(workDir, { recursive: true, force: true }));
  const root = path.join(workDir, "repository");
  write(path.join(root, "README.md"), `# Home\n\n${text}\n`);
  write(path.join(root, "docs/README.md"), "# Contents\n");
  write(path.join(root, "example.py"), "print(1)\n");
  writePages(root, path.join(workDir, "pages"));
  await renderSite(workDir);
  return readFileSync(path.join(workDir, "html/index.html"), "utf8");
}

test("the site has the manual and both SDK references", { timeout: TIMEOUT_MS }, async () => {
  const { ok, output } = await runProgram(process.execPath, [
    path.join(packageRoot, "docs/site/build.mjs"),
  ]);
  expect(ok, output).toBe(true);

  const searchIndex = read("site/search.json");
  for (const page of ["guide/tutorial", "functions/createWorker", "python/taskmesh"]) {
    expect(searchIndex).toContain(`${page}.html`);
  }
  expect(searchIndex).not.toContain("internals/queue.html");
  const pythonReference = read("site/docs/sdk/python/taskmesh.html");
  const exported = read("clients/python/src/taskmesh/_api.py").match(/(?<=^ +")\w+/gm);
  expect(exported).toContain("App");
  expect(
    exported?.filter((name) => !new RegExp(`<h2 id="[\\w.]+\\.${name}"`).test(pythonReference)),
  ).toEqual([]);
});

test("a link to a source file leads to its page, and code is not a link", async () => {
  const html = await buildPage("[example](example.py), `calls[0](missing)`");

  expect(html).toContain('href="example.py.html"');
  expect(html).toContain("<code>calls[0](missing)</code>");
});

test("a link to a missing file fails the build", async () => {
  await expect(buildPage("[gone](gone.md)")).rejects.toThrow("README.md links to gone.md");
});

test("a link to a missing heading fails the build", async () => {
  await expect(buildPage("[gone](docs/README.md#gone)")).rejects.toHaveProperty(
    "output",
    expect.stringContaining("anchor does not exist"),
  );
});
