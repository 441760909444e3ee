// The files that a module is made of, found by reading them and not by running them: so it is of a module that
// does not load, too.
import { readFile } from "node:fs/promises";
import { fileURLToPath, pathToFileURL } from "node:url";

/** What a module imports by a path, in whatever way: a comment that looks like it does no harm. */
const IMPORTED = /\b(?:from|import|require)\s*\(?\s*(["'])((?:\.{0,2}\/|file:)[^"'\n]+)\1/g;
/** What `require` leaves out. */
const ENDINGS = ["", ".js", ".json", ".cjs", "/index.js"];
const HAS_IMPORTS = /\.[cm]?[jt]s$/;
const MAX_FILES = 10_000;

/**
 * The module and what it imports by paths written as text, and what that imports, and so on. Packages in
 * node_modules are not among them, nor is what a path computed at run time names.
 *
 * @param file absolute path of the module
 * @returns by the absolute paths of those that are there, what is written in them; the module's own first
 */
export async function moduleFiles(file: string): Promise<ReadonlyMap<string, string>> {
  const texts = new Map<string, string>();
  const open = [file];
  for (let next = open.shift(); next !== undefined; next = open.shift()) {
    if (texts.has(next) || texts.size >= MAX_FILES) continue;
    const text = await textOf(next);
    if (text === undefined) continue;
    texts.set(next, text);
    if (!HAS_IMPORTS.test(next)) continue;
    for (const [, , specifier = ""] of text.matchAll(IMPORTED)) {
      open.push(...pathsOf(specifier, next));
    }
  }
  return texts;
}

function pathsOf(specifier: string, importer: string): string[] {
  try {
    const path = fileURLToPath(new URL(specifier, pathToFileURL(importer)));
    return path.includes("node_modules") ? [] : ENDINGS.map((ending) => `${path}${ending}`);
  } catch {
    // No path at all: the import will say so.
    return [];
  }
}

async function textOf(file: string): Promise<string | undefined> {
  try {
    return await readFile(file, "utf8");
  } catch {
    return undefined;
  }
}
