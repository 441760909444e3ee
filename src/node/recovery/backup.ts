// Backs up a node's data directory while the node runs. The log is append-only and snapshots are written to new
// files, so copying the log before the snapshots yields a state that the node once had on disk. Each copy is
// verified by opening and reading it in full.
import { copyFile, link, mkdir, mkdtempDisposable, readdir, rm } from "node:fs/promises";
import path from "node:path";
import { LogCorrupt, openRaftStorage, summarizeStorage, StateLost } from "../../raft/index.js";
import { BACKUP_FORMAT, type BackupManifest, packBackup } from "./backup-file.js";
import { RecoveryRefused, rejectionFrom } from "./errors.js";
import { lastEntryTime } from "./recovered-state.js";
import type { RedisEvidence } from "./redis-evidence.js";

/** A copy made while files were added or removed may be inconsistent, and is then retried. */
const MAX_TRIES = 5;
/** The files that hold a node's state. The others belong to the running process. */
const STATE_FILE = /^(identity|log-\d+|snapshot-\d+-\d+)$/;
const SNAPSHOT_FILE = /^snapshot-/;

export interface BackupOptions {
  /** Data folder of the node. */
  readonly folder: string;
  /** The output file. */
  readonly file: string;
  /** Name of the mesh. */
  readonly mesh: string;
  /** The version of this release. */
  readonly version: string;
  readonly now: () => Date;
}

/**
 * Writes a backup of a node's data, whether or not the node is running.
 * @throws RecoveryRefused if there is no state, or no readable copy can be made
 */
export async function backUp(options: BackupOptions): Promise<BackupManifest> {
  const { folder, file } = options;
  const outputDir = path.dirname(path.resolve(file));
  await using staging = await mkdtempDisposable(path.join(outputDir, ".backup-")).catch(
    (error: unknown) => {
      throw rejectionFrom(error, `cannot write to ${outputDir}`);
    },
  );
  let failure: unknown;
  for (let tries = 0; tries < MAX_TRIES; tries += 1) {
    const copy = path.join(staging.path, String(tries));
    try {
      await copyFolder(folder, copy);
      const manifest = await buildManifest(copy, options);
      await packBackup(copy, file, manifest);
      return manifest;
    } catch (error) {
      if (!isRetryable(error)) throw rejectionFrom(error, `${file} was not written`);
      failure = error;
    }
    await rm(copy, { recursive: true, force: true });
  }
  const reason = failure instanceof Error ? failure.message : String(failure);
  throw new RecoveryRefused(
    `could not make a readable copy of ${folder} in ${MAX_TRIES} attempts; last error: ${reason}`,
    { cause: failure },
  );
}

/**
 * Why a backup may lack acknowledged changes, or undefined if it is current. The age of its last entry cannot show
 * this, because an idle mesh writes none.
 * @param redis read before the backup began; undefined if Redis is unavailable
 */
export function stalenessOf(
  { nodeId, meshId, lastIndex, lastEntryAt }: BackupManifest,
  redis: RedisEvidence | undefined,
): string | undefined {
  const content = `it holds no changes${lastEntryAt === undefined ? "" : ` after ${lastEntryAt}`}`;
  const doubt = (reason: string): string =>
    `the backup may be stale, because ${reason}: ${content}`;
  if (redis === undefined) return doubt("Redis is unavailable to compare it with");
  if ((redis.meshId ?? meshId) !== meshId) return doubt("Redis now holds another mesh");
  if (redis.index > lastIndex) {
    return (
      `the backup lacks the newest ${redis.index - lastIndex} entries, because ${nodeId} is stopped or ` +
      `behind: ${content}. Back up the leader instead`
    );
  }
  if (!redis.registered.some((node) => node.id === nodeId && node.meshId === meshId))
    return doubt(`${nodeId} is not running`);
  return redis.index > 0 ? undefined : doubt("Redis has no data to compare it with");
}

async function copyFolder(from: string, to: string): Promise<void> {
  await mkdir(to);
  const copyOrder = (name: string): number => (SNAPSHOT_FILE.test(name) ? 1 : 0);
  const names = await readdir(from).catch((cause: unknown) => {
    throw new RecoveryRefused(`${from} cannot be read: no node data found`, { cause });
  });
  for (const name of names.sort((a, b) => copyOrder(a) - copyOrder(b))) {
    if (!STATE_FILE.test(name)) continue;
    const [source, target] = [path.join(from, name), path.join(to, name)];
    // Snapshots are immutable, so a hard link is enough.
    if (SNAPSHOT_FILE.test(name)) await link(source, target).catch(() => copyFile(source, target));
    else await copyFile(source, target);
  }
}

async function buildManifest(folder: string, options: BackupOptions): Promise<BackupManifest> {
  const storage = await openRaftStorage({ dir: folder });
  try {
    const { identity } = storage;
    if (identity === undefined) {
      throw new RecoveryRefused(`${options.folder} contains no node state`);
    }
    const { lastIndex, commit, snapshotIndex } = summarizeStorage(storage);
    return {
      format: BACKUP_FORMAT,
      mesh: options.mesh,
      meshId: identity.meshId,
      nodeId: identity.serverId,
      lastIndex,
      commit,
      snapshotIndex,
      takenAt: options.now().toISOString(),
      lastEntryAt: await lastEntryTime(storage),
      version: options.version,
    };
  } finally {
    await storage.close();
  }
}

/** A retry can succeed if files were removed or the log was truncated during the copy. */
function isRetryable(error: unknown): boolean {
  if (error instanceof LogCorrupt || error instanceof StateLost) return true;
  return error instanceof Error && "code" in error && error.code === "ENOENT";
}
