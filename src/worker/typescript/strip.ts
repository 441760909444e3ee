// Takes the types out of a module by the library, and so by the rules, of Node.js itself: they are blanked out,
// and every line and column stays where it is.
import { moduleFiles } from "./module-files.js";

/** What the library throws: no error, but an object. */
interface Fault {
  readonly message: string;
  readonly snippet?: string;
  readonly startLine?: number;
}

/** @throws SyntaxError whose stack begins with the place, as V8 has it for JavaScript */
export async function strip(source: string, filename: string): Promise<string> {
  // 4 MB, for those alone who need it.
  const { transform } = await import("@swc/wasm-typescript");
  try {
    const { code } = await transform(source, { mode: "strip-only", filename });
    return code;
  } catch (fault) {
    const { message, snippet = "", startLine = 1 } = fault as Fault;
    const error = new SyntaxError(message);
    error.stack = `${filename}:${startLine}\n${snippet}\n${error.stack ?? ""}`;
    throw error;
  }
}

/**
 * What V8 does not tell of a module that does not parse: where.
 *
 * @param file absolute path of the module
 * @returns the error of the first of its files that does not parse; undefined where all do
 */
export async function syntaxFaultIn(file: string): Promise<unknown> {
  for (const [name, text] of await moduleFiles(file)) {
    if (name.endsWith(".json")) continue;
    try {
      await strip(text, name);
    } catch (error) {
      return error;
    }
  }
  return undefined;
}
