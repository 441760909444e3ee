// Lets this thread import TypeScript as it is. Node.js does so by itself from 22.18 on: before that, a hook
// takes the types out, by the same library and so by the same rules.
import { register } from "node:module";
import { moduleFiles } from "./module-files.js";

/** Compiled, as it is what makes TypeScript load. */
const HOOK = new URL("../../../dist/worker/typescript/strip-types.js", import.meta.url);

let isRegistered = false;

/** From now on `.ts` and `.mts` can be imported in this thread. */
export function loadTypescript(): void {
  if (isRegistered || Reflect.get(process.features, "typescript")) return;
  isRegistered = true;
  register(HOOK);
}

/**
 * The same where a module or what it imports is written in TypeScript: the hook costs a thread.
 *
 * @param file absolute path of the module
 */
export async function loadTypescriptFor(file: string): Promise<void> {
  if (isRegistered || Reflect.get(process.features, "typescript")) return;
  const files = await moduleFiles(file);
  if ([...files.keys()].some((one) => /\.m?ts$/.test(one))) loadTypescript();
}
