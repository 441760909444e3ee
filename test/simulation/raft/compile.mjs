// Strips types from the core, the simulator and the explorer, file by file, so that they start within a second
// in a fresh clone and run at full speed. It does not check types.
import { mkdtempSync, mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { fileURLToPath } from "node:url";
import ts from "typescript";

const ROOT = fileURLToPath(new URL("../../..", import.meta.url));
const FOLDERS = ["src/raft/core", "test/simulation/raft", "test/simulation/exploration"];
/** Other files that those folders import. */
const FILES = ["test/support/command-flags.ts"];

/** @param {string} name */
const isSource = (name) => name.endsWith(".ts") && !name.endsWith(".test.ts");

/** Returns all files to compile, relative to the repository root. */
export const sourceFiles = () =>
  FOLDERS.flatMap((folder) =>
    readdirSync(join(ROOT, folder), { recursive: true, encoding: "utf8" })
      .filter(isSource)
      .map((name) => join(folder, name)),
  ).concat(FILES);

/**
 * Rewrites each private `#name` to a property `$name`. The explorer copies and compares whole states, which
 * private fields would prevent.
 *
 * @type {ts.TransformerFactory<ts.SourceFile>}
 */
const exposePrivateNames = (context) => (file) => {
  /** @type {ts.Visitor} */
  const visit = (node) =>
    ts.isPrivateIdentifier(node)
      ? context.factory.createIdentifier(`$${node.text.slice(1)}`)
      : ts.visitEachChild(node, visit, context);
  return /** @type {ts.SourceFile} */ (ts.visitNode(file, visit));
};

/**
 * Transpiles one file to JavaScript.
 *
 * @param {string} fileName
 * @param {string} source
 * @param {boolean} isOpen
 */
const stripTypes = (fileName, source, isOpen) =>
  ts.transpileModule(source, {
    fileName,
    transformers: { before: isOpen ? [exposePrivateNames] : [] },
    compilerOptions: {
      target: ts.ScriptTarget.ESNext,
      module: ts.ModuleKind.ESNext,
      verbatimModuleSyntax: true,
      inlineSourceMap: true,
      inlineSources: true,
    },
  }).outputText;

/**
 * Compiles into a new temporary folder and returns its path. `replace` maps a root-relative file to replacement
 * source text. With `isOpen`, private names become public.
 *
 * @param {ReadonlyMap<string, string>} replacements
 */
export const compile = (replacements = new Map(), { isOpen = false } = {}) => {
  const folder = mkdtempSync(join(tmpdir(), "taskmesh-simulation-"));
  writeFileSync(join(folder, "package.json"), '{"type":"module"}\n');
  for (const file of sourceFiles()) {
    const source = replacements.get(file) ?? readFileSync(join(ROOT, file), "utf8");
    const target = join(folder, file.replace(/\.ts$/, ".js"));
    mkdirSync(dirname(target), { recursive: true });
    writeFileSync(target, stripTypes(file, source, isOpen));
  }
  return folder;
};

/** @param {string} folder */
export const remove = (folder) => rmSync(folder, { recursive: true, force: true });
