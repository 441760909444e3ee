// A module loader hook that loads TypeScript. Node.js runs it in a separate thread.
import { readFile } from "node:fs/promises";
import type { LoadHook } from "node:module";
import { fileURLToPath } from "node:url";
import { strip } from "./load-typescript.js";

const TYPESCRIPT = /^file:[^?#]*\.m?ts(?:[?#]|$)/;

export const load: LoadHook = async (url, context, nextLoad) => {
  if (!TYPESCRIPT.test(url)) return nextLoad(url, context);
  const file = fileURLToPath(url);
  const source = await strip(await readFile(file, "utf8"), file);
  return { format: "module", source, shortCircuit: true };
};
