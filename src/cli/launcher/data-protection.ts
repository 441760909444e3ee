// Keeps other users of the machine out of the data of a mesh that requires tokens.
import { mkdirSync, realpathSync, statSync } from "node:fs";
import path from "node:path";
import { shellQuote } from "../../contract/presentation.js";

const OWNER_ONLY = 0o700;
const OTHERS_MAY_ENTER = 0o001;

/**
 * Creates the missing folders so that only their owner can enter them. An existing one may be shared on purpose, so it
 * is only reported. The data directory itself is left alone, because it can be one with other uses, such as `.`.
 * @returns a warning if other users can enter any folder
 */
export function protectFolders(dataDir: string, names: readonly string[]): string | undefined {
  const folders = names.map((name) => path.join(dataDir, name));
  for (const folder of folders) mkdirSync(folder, { recursive: true, mode: OWNER_ONLY });
  const exposed = folders.filter((folder) => isOpenToOthers(realpathSync(folder)));
  if (exposed.length === 0) return undefined;
  return `every user of this machine can read the tasks in ${dataDir} without a token; run: chmod 700 ${exposed.map(shellQuote).join(" ")}`;
}

function isOpenToOthers(folder: string): boolean {
  const parent = path.dirname(folder);
  const isOpen = (statSync(folder).mode & OTHERS_MAY_ENTER) !== 0;
  return isOpen && (parent === folder || isOpenToOthers(parent));
}
