// Makes the Redis of a recovered machine the primary. A lone Sentinel cannot fail over, so it would wait for the lost
// primary forever. A claim counts as the newest failover, which every machine that joins later follows.
import { mkdir, readFile, rm, writeFile } from "node:fs/promises";
import path from "node:path";
import { savedEpoch } from "./group-config.js";
import { configFileOf } from "./redis-process.js";
import { ignoreMissing } from "./server-log.js";

/** Failovers that this machine may have missed. It matters only if the clock is behind. */
const MISSED_EPOCHS = 1_000;

const folderOf = (dataDir: string): string => path.join(dataDir, "sentinel");
const fileOf = (dataDir: string): string => path.join(folderOf(dataDir), "recovered-epoch");
const readText = async (file: string): Promise<string> =>
  (await readFile(file, "utf8").catch(ignoreMissing)) ?? "";

export async function claimPrimary(dataDir: string, nowMs: number): Promise<void> {
  const folder = folderOf(dataDir);
  const saved = await readText(configFileOf({ name: "sentinel", folder }));
  // The lost machines may know any epoch, but a group uses less than one per second.
  const epoch = Math.max(
    Math.floor(nowMs / 1_000),
    savedEpoch(saved, "current-epoch") + MISSED_EPOCHS,
  );
  await mkdir(folder, { recursive: true });
  await writeFile(fileOf(dataDir), `${epoch}\n`, { flush: true });
}

/** Undefined if there is no claim. */
export async function claimedEpoch(dataDir: string): Promise<number | undefined> {
  return Number(await readText(fileOf(dataDir))) || undefined;
}

export async function dropClaim(dataDir: string): Promise<void> {
  await rm(fileOf(dataDir), { force: true });
}
