// Transpiles a program and its imports file by file, without type checking, so that its processes start
// quickly.
import { mkdirSync, mkdtempSync, readFileSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import ts from "typescript";

const REPOSITORY_ROOT = path.resolve(import.meta.dirname, "../..");
const OPTIONS: ts.CompilerOptions = {
  target: ts.ScriptTarget.ESNext,
  module: ts.ModuleKind.ESNext,
  verbatimModuleSyntax: true,
};

/** Returns the output directory. `programs` are relative to the repository root. */
export function compile(programs: readonly string[]): string {
  const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-bench-"));
  writeFileSync(path.join(folder, "package.json"), '{"type":"module"}\n');
  symlinkSync(path.join(REPOSITORY_ROOT, "node_modules"), path.join(folder, "node_modules"));
  const visited = new Set<string>();
  const pending = [...programs];
  for (let file = pending.pop(); file !== undefined; file = pending.pop()) {
    if (visited.has(file)) continue;
    visited.add(file);
    const source = readFileSync(path.join(REPOSITORY_ROOT, file), "utf8");
    const target = path.join(folder, file.replace(/\.ts$/, ".js"));
    mkdirSync(path.dirname(target), { recursive: true });
    const options = { fileName: file, compilerOptions: OPTIONS };
    const { outputText } = ts.transpileModule(source, options);
    writeFileSync(target, outputText);
    for (const { fileName } of ts.preProcessFile(outputText).importedFiles) {
      if (!fileName.startsWith(".")) continue;
      pending.push(path.join(path.dirname(file), fileName.replace(/\.js$/, ".ts")));
    }
  }
  return folder;
}
