// Opens a data directory: locks it, repairs writes that a crash interrupted and verifies the rest.
import path from "node:path";
import { invariant } from "../core/errors.js";
import {
  errorCode,
  StateLost,
  StorageFailure,
  DataFolderLocked,
  DataFolderLost,
} from "./errors.js";
import { type FileSystem, nodeFileSystem, type OpenFile } from "./file-system.js";
import { DirectoryLock, lockDirectory } from "../../lock/directory-lock.js";
import { readIdentity } from "./identity.js";
import { isLogUnused, openLog } from "./log-recovery.js";
import { sequenceOf } from "./segment.js";
import { SnapshotStore } from "./snapshot-store.js";
import { RaftStorage } from "./storage.js";

export interface RaftStorageOptions {
  /** Created if it does not exist. */
  readonly dir: string;
  /** Approximate size at which a log segment is closed. Default 16 MiB. */
  readonly segmentBytes?: number;
  /** Approximate size of the cache of recent entries. Default 32 MiB. */
  readonly cacheBytes?: number;
  /** Default: the real file system. */
  readonly files?: FileSystem;
  /** Called with the duration and size of each log sync. */
  readonly onSync?: SyncListener | undefined;
}

const MIB = 1024 * 1024;
const DEFAULT_SEGMENT_BYTES = 16 * MIB;
const DEFAULT_CACHE_BYTES = 32 * MIB;
/** Offsets are stored in 32 bits, and a segment may exceed its size by one batch. */
const MAX_SEGMENT_BYTES = 1024 * MIB;

/**
 * Opens a data directory exclusively, truncates writes that a crash interrupted and verifies the rest. The
 * result's `identity` is undefined if the directory has no state yet.
 * @throws DataFolderLocked, LogCorrupt, StateLost, StorageFailure
 */
export async function openRaftStorage(options: RaftStorageOptions): Promise<RaftStorage> {
  const { dir, segmentBytes = DEFAULT_SEGMENT_BYTES } = options;
  const { files = nodeFileSystem, cacheBytes = DEFAULT_CACHE_BYTES, onSync } = options;
  invariant(segmentBytes > 0 && segmentBytes <= MAX_SEGMENT_BYTES, "segmentBytes is out of range");
  let lock: DirectoryLock | undefined;
  let snapshots: SnapshotStore | undefined;
  try {
    await files.createDirectory(dir);
    lock = lockDataDirectory(dir);
    const locked = lockedFiles(files, lock);
    const timed = onSync === undefined ? locked : timedFiles(locked, onSync);
    const context = { dir, files: timed, segmentBytes, cacheBytes };
    const stored = await readIdentity(context.files, dir);
    snapshots = await SnapshotStore.open(context.files, dir);
    const contents = stored && { stored, log: await openLog(context, snapshots.meta) };
    // Initialization writes the identity last, so a directory without one can hold at most an unused log.
    if (stored === undefined && (snapshots.meta !== undefined || !(await isLogUnused(timed, dir))))
      throw new StateLost(dir, "a log exists, but the identity file is missing");
    return new RaftStorage(context, lock, snapshots, contents);
  } catch (error) {
    await snapshots?.close();
    lock?.release();
    throw errorCode(error) === undefined ? error : new StorageFailure(dir, error);
  }
}

/** Ensures that only one process uses the directory. The lock reports its loss with DataFolderLost. */
function lockDataDirectory(dir: string): DirectoryLock {
  const outcome = lockDirectory(path.join(dir, "lock"), () => new DataFolderLost(dir));
  if (outcome instanceof DirectoryLock) return outcome;
  throw new DataFolderLocked(dir, outcome.holder);
}

// Wraps the file system to verify the directory lock before each change.

/** Once the lock is lost, everything except reads rejects with DataFolderLost. */
function lockedFiles(files: FileSystem, lock: DirectoryLock): FileSystem {
  const withLock = async <Result>(change: () => Promise<Result>): Promise<Result> => {
    lock.check();
    return change();
  };
  const lockedFile = (file: OpenFile): OpenFile => ({
    sizeBytes: file.sizeBytes,
    write: (bytes, position) => withLock(() => file.write(bytes, position)),
    sync: () => withLock(() => file.sync()),
    truncate: (sizeBytes) => withLock(() => file.truncate(sizeBytes)),
    read: (into, position) => file.read(into, position),
    readSync: (into, position) => file.readSync(into, position),
    close: () => file.close(),
  });
  return {
    open: async (file, mode) => {
      const open = (): Promise<OpenFile> => files.open(file, mode);
      return lockedFile(await (mode === "create" ? withLock(open) : open()));
    },
    rename: (from, to) => withLock(() => files.rename(from, to)),
    remove: (file) => withLock(() => files.remove(file)),
    createDirectory: (dir) => withLock(() => files.createDirectory(dir)),
    syncDirectory: (dir) => withLock(() => files.syncDirectory(dir)),
    list: (dir) => files.list(dir),
  };
}

// Log syncs are timed because every acknowledgement waits for one.

/**
 * @param sizeBytes bytes written since the previous sync
 * @param idleMs the part of the duration in which the event loop was idle, and so did not delay the completion
 */
export type SyncListener = (durationMs: number, sizeBytes: number, idleMs: number) => void;

/** Wraps `files` to call `onSync` after each successful sync of a segment. */
function timedFiles(files: FileSystem, onSync: SyncListener): FileSystem {
  return {
    ...files,
    open: async (file, mode) => {
      const opened = await files.open(file, mode);
      return sequenceOf(path.basename(file)) === undefined ? opened : timedFile(opened, onSync);
    },
  };
}

/** See `SyncListener`. */
export async function timeSync(file: OpenFile): Promise<{ durationMs: number; idleMs: number }> {
  const [startedAtMs, idleBeforeMs] = [performance.now(), performance.nodeTiming.idleTime];
  await file.sync();
  return {
    durationMs: performance.now() - startedAtMs,
    idleMs: performance.nodeTiming.idleTime - idleBeforeMs,
  };
}

function timedFile(file: OpenFile, onSync: SyncListener): OpenFile {
  let writtenBytes = 0;
  return {
    sizeBytes: file.sizeBytes,
    write: (bytes, position) => {
      writtenBytes += bytes.byteLength;
      return file.write(bytes, position);
    },
    sync: async () => {
      const sizeBytes = writtenBytes;
      writtenBytes = 0;
      const { durationMs, idleMs } = await timeSync(file);
      onSync(durationMs, sizeBytes, idleMs);
    },
    truncate: (sizeBytes) => file.truncate(sizeBytes),
    read: (into, position) => file.read(into, position),
    readSync: (into, position) => file.readSync(into, position),
    close: () => file.close(),
  };
}
