// Lets this thread import TypeScript directly. Node.js supports that natively from 22.18. On older versions, a
// loader hook strips the types with the same library, and so by the same rules.
import { register } from "node:module";
import { moduleFiles } from "./module-files.js";

/** The compiled hook, because TypeScript cannot be loaded before it is registered. */
const HOOK = new URL("../../../dist/worker/typescript/strip-types.js", import.meta.url);

let isRegistered = false;

/** Enables importing `.ts` and `.mts` files in this thread. */
export function loadTypescript(): void {
  if (isRegistered || Reflect.get(process.features, "typescript")) return;
  isRegistered = true;
  register(HOOK);
}

/**
 * Calls `loadTypescript` only if the module or one of its imports is TypeScript, because the hook costs a
 * thread.
 *
 * @param file the module's absolute path
 */
export async function loadTypescriptFor(file: string): Promise<void> {
  if (isRegistered || Reflect.get(process.features, "typescript")) return;
  const files = await moduleFiles(file);
  if ([...files.keys()].some((one) => /\.m?ts$/.test(one))) loadTypescript();
}

// Strips a module's types with the library that Node.js itself uses. Types are replaced with spaces, so line
// and column numbers do not change.

/** The library throws this plain object instead of an Error. */
interface TransformError {
  readonly message: string;
  readonly snippet?: string;
  readonly startLine?: number;
}

/** @throws SyntaxError whose stack starts with the location, as in V8's errors for JavaScript */
export async function strip(source: string, filename: string): Promise<string> {
  // Imported lazily, because it is 4 MB.
  const { transform } = await import("@swc/wasm-typescript");
  try {
    const { code } = await transform(source, { mode: "strip-only", filename });
    return code;
  } catch (thrown) {
    const { message, snippet = "", startLine = 1 } = thrown as TransformError;
    const error = new SyntaxError(message);
    error.stack = `${filename}:${startLine}\n${snippet}\n${error.stack ?? ""}`;
    throw error;
  }
}

/**
 * Locates a syntax error in a module, because V8 does not report the location.
 *
 * @param file the module's absolute path
 * @returns the error of the first file that does not parse, or undefined if all of them parse
 */
export async function findSyntaxError(file: string): Promise<unknown> {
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
