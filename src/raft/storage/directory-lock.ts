// Ensures that only one process, on any host, uses a data directory.
import { DirectoryLock, lockDirectory, type LockFormat } from "../../lock/directory-lock.mjs";
import { describePid } from "../../lock/holder.mjs";
import { DataFolderLocked, DataFolderLost } from "./errors.js";

export type DataDirectoryLock = DirectoryLock;

const FORMAT: LockFormat = { kernelFile: "lock", prefix: "lock-", idBytes: 8, suffix: "" };

/**
 * The lock reports its loss with DataFolderLost.
 * @throws DataFolderLocked
 */
export async function lockDataDirectory(
  dir: string,
  useKernelLock?: boolean,
): Promise<DataDirectoryLock> {
  const lostError = (): Error => new DataFolderLost(dir);
  const outcome = await lockDirectory({ dir, format: FORMAT, lostError, useKernelLock });
  if (outcome instanceof DirectoryLock) return outcome;
  const { pid, holder } = outcome;
  const owner = holder === undefined ? "another process" : `process ${describePid(holder)}`;
  throw new DataFolderLocked(dir, pid, owner);
}
