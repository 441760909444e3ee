// Defines the shared storage settings and opens the log.
import type { FileSystem } from "./file-system.js";
import { recoverLog } from "./log-recovery.js";
import { SegmentedLog } from "./segmented-log.js";
import type { SnapshotStore } from "./snapshot-store.js";

export interface StorageContext {
  readonly dir: string;
  readonly files: FileSystem;
  readonly segmentBytes: number;
  readonly cacheBytes: number;
}

/** @throws LogCorrupt */
export async function openLog(
  context: StorageContext,
  snapshots: SnapshotStore,
): Promise<SegmentedLog> {
  const { files, dir } = context;
  const { meta } = snapshots;
  const log = new SegmentedLog(context, await recoverLog(files, dir, meta?.index ?? 0));
  // The server crashed after it installed a snapshot but before it reset the log (figure 5.3, rules 6 to 8).
  if (meta !== undefined && log.term(meta.index) !== meta.term) {
    try {
      await log.reset(meta.index, meta.term);
    } catch (error) {
      await log.close();
      throw error;
    }
  }
  return log;
}
