// Lets a Redis start whose data files are damaged. They are only a copy: the leader rebuilds an empty Redis from the
// log. Redis itself decides what it cannot load, so no file format is parsed here.
import { existsSync, mkdirSync, renameSync, rmSync } from "node:fs";
import path from "node:path";

/** The default names. Redis 6 has one append-only file, and later versions a directory with a manifest. */
const DATA_FILES = ["appendonlydir", "appendonly.aof", "dump.rdb"];
const DAMAGED_FOLDER = "damaged";

const LOAD_FAILURE = new RegExp(
  [
    "reading the append only file",
    "AOF loading aborted",
    "AOF MANIFEST FILE ERROR",
    "(AOF|append log) file .*(doesn't exist|No such file)",
    "truncated file is not the last",
    "error in RDB reading",
    "error loading the DB",
    "BUG REPORT START",
  ].join("|"),
  "i",
);
/** Redis loaded its files, or failed for a reason that an empty directory would not fix. */
const OTHER_CAUSE = /Ready to accept connections|Permission denied|Too many open files/i;

/**
 * Call this after Redis has exited. If it could not load its data files, they are moved to `<folder>/damaged`, where
 * they replace any earlier ones, and Redis can be started again.
 * @param folder Redis's `dir`
 * @param log what Redis logged in that run only
 * @returns a warning for the operator, or undefined if nothing was moved
 */
export function setAsideDamagedFiles(folder: string, log: string): string | undefined {
  if (!LOAD_FAILURE.test(log) || OTHER_CAUSE.test(log)) return undefined;
  const names = DATA_FILES.filter((name) => existsSync(path.join(folder, name)));
  if (names.length === 0) return undefined;
  const target = path.join(folder, DAMAGED_FOLDER);
  rmSync(target, { recursive: true, force: true });
  mkdirSync(target);
  for (const name of names) renameSync(path.join(folder, name), path.join(target, name));
  return (
    `Redis could not load its data files, so they were moved to ${target}. ` +
    "The queue is rebuilt from the log; delete that folder once the mesh is healthy."
  );
}
