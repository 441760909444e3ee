// Finds a module's source files by scanning them instead of running them, so it also works for a module that
// does not load.
import { readFile } from "node:fs/promises";
import { fileURLToPath, pathToFileURL } from "node:url";

/** Matches any form of import by path. A false match in a comment is harmless. */
const IMPORT_PATTERN = /\b(?:from|import|require)\s*\(?\s*(["'])((?:\.{0,2}\/|file:)[^"'\n]+)\1/g;
/** The suffixes that `require` lets a path omit. */
const SUFFIXES = ["", ".js", ".json", ".cjs", "/index.js"];
const SCRIPT_EXTENSION = /\.[cm]?[jt]s$/;
const MAX_FILES = 10_000;

/**
 * Reads the module and its transitive imports by literal path. Packages in node_modules and computed paths are
 * not included.
 *
 * @param file the module's absolute path
 * @returns the contents of the files that exist, by absolute path, starting with the module itself
 */
export async function moduleFiles(file: string): Promise<ReadonlyMap<string, string>> {
  const texts = new Map<string, string>();
  const pending = [file];
  for (let next = pending.shift(); next !== undefined; next = pending.shift()) {
    if (texts.has(next) || texts.size >= MAX_FILES) continue;
    const text = await readFile(next, "utf8").catch(() => undefined);
    if (text === undefined) continue;
    texts.set(next, text);
    if (!SCRIPT_EXTENSION.test(next)) continue;
    for (const [, , specifier = ""] of text.matchAll(IMPORT_PATTERN)) {
      pending.push(...pathsOf(specifier, next));
    }
  }
  return texts;
}

function pathsOf(specifier: string, importer: string): string[] {
  try {
    const path = fileURLToPath(new URL(specifier, pathToFileURL(importer)));
    return path.includes("node_modules") ? [] : SUFFIXES.map((suffix) => `${path}${suffix}`);
  } catch {
    // The specifier is not a valid path. The import will report that.
    return [];
  }
}
