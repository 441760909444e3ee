// A hook of the loader of modules, which Node.js runs in a thread of its own: lets it load TypeScript.
import { readFile } from "node:fs/promises";
import type { LoadHook } from "node:module";
import { fileURLToPath } from "node:url";
import { strip } from "./strip.js";

const TYPESCRIPT = /^file:[^?#]*\.m?ts(?:[?#]|$)/;

export const load: LoadHook = async (url, context, nextLoad) => {
  if (!TYPESCRIPT.test(url)) return nextLoad(url, context);
  const file = fileURLToPath(url);
  const source = await strip(await readFile(file, "utf8"), file);
  return { format: "module", source, shortCircuit: true };
};
