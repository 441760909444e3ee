// Runs the site's tools in a working directory: TypeDoc adds to `pages/`, and Zensical renders
// `pages/` as `html/`, with mkdocstrings for the Python reference.
import { appendFileSync, cpSync, existsSync, readFileSync, rmSync } from "node:fs";
import path from "node:path";
import { parse, stringify } from "yaml";
import { startProgressLine } from "../../src/bootstrap/progress-line.mjs";
import { runTool } from "../../src/bootstrap/run-tool.mjs";
import { packageRoot, SetupError } from "../../src/bootstrap/setup.mjs";
import { INDEX, MERMAID, navigation, write } from "./pages.mjs";
import { pruneSearchIndex } from "./search-index.mjs";

const here = path.join(packageRoot, "docs/site");
const venv = path.join(packageRoot, "node_modules/.cache/taskmesh-site");

const INDEX_SECTION = `
## SDK reference

- [TypeScript](sdk/typescript/README.md)
- [Python](sdk/python/README.md)
`;

/** Listing the package misses these classes, because it does not export them. */
const PYTHON_EXTRAS = [
  "client.limits.Keys",
  "client.limits.Limits",
  "client.options.Options",
  "client.queues.Queues",
  "client.schedules.Schedules",
];

const PYTHON_PAGES = {
  "README.md": `# Python SDK

For an introduction, see [the guide](../../guide/python.md).

- [taskmesh](taskmesh.md)
- [taskmesh.outbox](outbox.md)
- [taskmesh.testing](testing.md)
`,
  "taskmesh.md": [
    "# taskmesh\n\n::: taskmesh\n",
    ...PYTHON_EXTRAS.map(
      (name) => `::: taskmesh.${name}\n    options: { show_root_heading: true }\n`,
    ),
  ].join("\n"),
  "outbox.md": "# taskmesh.outbox\n\n::: taskmesh.outbox\n",
  "testing.md": `# taskmesh.testing

::: taskmesh.testing
    options: { members: [FakeContext, LocalMesh, Snoozed, TemporaryMesh, capture, eager, taskmesh_mesh] }
`,
};

/** Adds both references to the pages and to their index. @param {string} work */
export async function writeSdkReferences(work) {
  const sdk = path.join(work, "pages/docs/sdk");
  await step("generating the TypeScript reference (TypeDoc)", process.execPath, [
    path.join(packageRoot, "node_modules/typedoc/bin/typedoc"),
    ...["--options", path.join(here, "typedoc.json"), "--out", path.join(sdk, "typescript")],
  ]);

  cpSync(path.join(packageRoot, "clients/python/src"), path.join(work, "python"), {
    recursive: true,
  });
  for (const [name, text] of Object.entries(PYTHON_PAGES)) {
    write(path.join(sdk, "python", name), text);
  }
  appendFileSync(path.join(work, "pages", INDEX), INDEX_SECTION);
}

/**
 * @param {string} work
 * @throws {SetupError} if a link to a page or a heading is broken
 */
export async function renderSite(work) {
  await installGenerator();
  const pages = path.join(work, "pages");
  cpSync(path.join(here, "site.css"), path.join(pages, "assets/site.css"));
  cpSync(
    path.join(packageRoot, "node_modules/@mermaid-js/tiny/dist/mermaid.tiny.js"),
    path.join(pages, MERMAID),
  );
  const settings = parse(readFileSync(path.join(here, "zensical.yml"), "utf8"));
  const config = path.join(work, "mkdocs.yml");
  write(config, stringify({ ...settings, nav: navigation(pages) }));
  await step("rendering the site (Zensical)", "zensical", ["build", "--strict", "-f", config]);
  pruneSearchIndex(path.join(work, "html/search.json"));
}

/** Installs requirements.txt in a virtual environment, unless it is already there. */
async function installGenerator() {
  const wanted = path.join(here, "requirements.txt");
  const installed = path.join(venv, "requirements.txt");
  if (existsSync(installed) && readFileSync(installed).equals(readFileSync(wanted))) return;
  rmSync(venv, { recursive: true, force: true });
  await step("creating a virtual environment (python3 -m venv)", "python3", ["-m", "venv", venv]);
  await step("installing the site generator (pip)", path.join(venv, "bin/pip"), [
    "install",
    "--no-compile",
    "--requirement",
    wanted,
  ]);
  cpSync(wanted, installed);
}

/** @param {string} title @param {string} command @param {readonly string[]} args */
async function step(title, command, args) {
  const PATH = [path.join(venv, "bin"), process.env["PATH"]].join(path.delimiter);
  const done = startProgressLine(`taskmesh: ${title}`);
  const result = await runTool(command, args, { cwd: packageRoot, env: { ...process.env, PATH } });
  done();
  if (!result.ok) throw new SetupError(`${title} failed: ${result.exit}`, result.output);
}
