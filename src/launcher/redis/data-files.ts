// Decides which of Redis's files holds its newest data. That is the append-only file, except after a clean stop, which
// also writes a dump: Redis resumes replication only from a dump. A record of the files' sizes and times ties the dump
// to that moment, so it is ignored once any program has used the folder, including a release that knows no record.
import { readdir, readFile, rm, stat, writeFile } from "node:fs/promises";
import path from "node:path";
import { ignoreMissing } from "./server-log.js";

/** The default names. Redis 6 has one append-only file, and later versions a directory with a manifest. */
export const AOF_FILE = "appendonly.aof";
export const AOF_FOLDER = "appendonlydir";
export const DUMP_FILE = "dump.rdb";
const RECORD_FILE = "dump.json";
const TEMPORARY_FILE = /^temp-/;

/** Call this once Redis has saved a dump and exited. False if there is no dump. */
export async function recordDump(folder: string): Promise<boolean> {
  const files = await describe(folder);
  if (!files.some(({ name }) => name === DUMP_FILE)) return false;
  await writeFile(path.join(folder, RECORD_FILE), JSON.stringify(files));
  return true;
}

/** Whether there is a dump that is at least as new as the append-only file. */
export async function hasCurrentDump(folder: string): Promise<boolean> {
  const record = await readFile(path.join(folder, RECORD_FILE), "utf8").catch(ignoreMissing);
  return record !== undefined && record === JSON.stringify(await describe(folder));
}

export async function removeDump(folder: string): Promise<void> {
  for (const name of [RECORD_FILE, DUMP_FILE]) await rm(path.join(folder, name), { force: true });
}

/** Undefined if there is no append-only file. */
export async function aofBytes(folder: string): Promise<number | undefined> {
  const files = (await describe(folder)).filter(({ name }) => name !== DUMP_FILE);
  return files.length === 0 ? undefined : files.reduce((sum, { size }) => sum + size, 0);
}

/** Redis 7 moves the file of Redis 6 into its directory only if it loads that file. */
export async function removeSupersededAof(folder: string): Promise<void> {
  const names = await readdir(folder);
  if (!names.includes(AOF_FILE)) return;
  const files = await describe(folder);
  const old = files.find(({ name }) => name === AOF_FILE);
  const manifest = files.find(({ name }) => name.endsWith(".manifest"));
  if (old && manifest && manifest.mtimeMs > old.mtimeMs) await rm(path.join(folder, AOF_FILE));
}

/** Removes what a killed Redis leaves of a save, a rewrite or a full sync. Erasure would never reach those files. */
export async function removeTemporaryFiles(folder: string): Promise<void> {
  for (const name of await namesIn(folder)) {
    if (TEMPORARY_FILE.test(path.basename(name)))
      await rm(path.join(folder, name), { force: true });
  }
}

async function namesIn(folder: string): Promise<string[]> {
  const nested = (await readdir(path.join(folder, AOF_FOLDER)).catch(ignoreMissing)) ?? [];
  return [...(await readdir(folder)), ...nested.map((name) => path.join(AOF_FOLDER, name))];
}

async function describe(folder: string) {
  const isData = (name: string): boolean =>
    path.dirname(name) === AOF_FOLDER
      ? !TEMPORARY_FILE.test(path.basename(name))
      : name === AOF_FILE || name === DUMP_FILE;
  const names = (await namesIn(folder)).filter(isData).sort();
  return Promise.all(
    names.map(async (name) => {
      const { size, mtimeMs } = await stat(path.join(folder, name));
      return { name, size, mtimeMs };
    }),
  );
}
