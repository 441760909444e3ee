// Lets a Redis start whose data files are damaged. They are only a copy: the leader rebuilds an empty Redis from the
// log. Redis itself decides what it cannot load, so no file format is parsed here.
import { mkdir, readdir, rename, rm } from "node:fs/promises";
import path from "node:path";
import { AOF_FILE, AOF_FOLDER, DUMP_FILE, hasCurrentDump, removeDump } from "./data-files.js";

const DATA_FILES = [AOF_FOLDER, AOF_FILE, DUMP_FILE];
const DAMAGED_FOLDER = "damaged";

/**
 * Call this after Redis has exited because it could not load its data files. They are moved to `<folder>/damaged`,
 * where they replace any earlier ones, and Redis can be started again. A dump is only removed, because the
 * append-only file is still there.
 * @param folder Redis's `dir`
 * @returns a warning for the operator, or undefined if nothing was moved
 */
export async function setAsideDamagedFiles(folder: string): Promise<string | undefined> {
  if (await hasCurrentDump(folder)) {
    await removeDump(folder);
    return "Redis could not load the dump of its last stop, and will start without it.";
  }
  const names = (await readdir(folder)).filter((name) => DATA_FILES.includes(name));
  if (names.length === 0) return undefined;
  const target = path.join(folder, DAMAGED_FOLDER);
  await rm(target, { recursive: true, force: true });
  await mkdir(target);
  for (const name of names) await rename(path.join(folder, name), path.join(target, name));
  return (
    `Redis could not load its data files, so they were moved to ${target}. ` +
    "The queue is rebuilt from the log; delete that folder once the mesh is healthy."
  );
}
