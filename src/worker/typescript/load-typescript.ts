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
