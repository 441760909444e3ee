// Errors raised by the data directory. Each message is one line and includes the remedy.

/** Thrown on open or read if durable data differs from what was written. */
export class LogCorrupt extends Error {
  override readonly name = "LogCorrupt";

  constructor(
    readonly file: string,
    readonly offset: number,
    readonly what: string,
  ) {
    super(
      `${file} is damaged at byte ${offset}: ${what}. Do not edit it or restore an older copy: ` +
        `move the data directory away and restart the node to replicate from the others. ` +
        `Without a majority of the voters, use "taskmesh recover"`,
    );
  }
}

/** Thrown on open if files of the server's persistent state are missing. */
export class StateLost extends Error {
  override readonly name = "StateLost";

  constructor(
    readonly dir: string,
    readonly what: string,
  ) {
    super(
      `${dir}: ${what}. This server could vote twice: put the missing files back, or move the ` +
        `data directory away and restart the node to replicate from the others`,
    );
  }
}

/** Thrown on open if another process is using the directory. */
export class DataFolderLocked extends Error {
  override readonly name = "DataFolderLocked";

  constructor(
    readonly dir: string,
    /** A human-readable description of the process. */
    readonly holder: string,
  ) {
    super(`${dir} is in use by ${holder}: stop that process, or choose another data directory`);
  }
}

/** The lock file was removed. Nothing has been written since, and nothing may be. */
export class DataFolderLost extends Error {
  override readonly name = "DataFolderLost";

  constructor(readonly dir: string) {
    super(
      `lost the lock on ${dir}: the lock file was removed. Nothing has been written since; restart the node with ` +
        "its own data directory",
    );
  }
}

/**
 * A write or sync failed. The state of the disk is then unknown, so nothing is retried and every later write
 * rejects with the same error.
 */
export class StorageFailure extends Error {
  override readonly name = "StorageFailure";

  constructor(
    readonly dir: string,
    override readonly cause: unknown,
  ) {
    super(`${dir} could not be written (${reasonOf(cause)}): ${adviceFor(cause)}`);
  }
}

/** Thrown by every write after `close()`. */
export class StorageClosed extends Error {
  override readonly name = "StorageClosed";

  constructor(readonly dir: string) {
    super(`${dir} is closed: reopen it to continue`);
  }
}

/** The code of a failed system call, such as ENOENT. */
export function errorCode(error: unknown): string | undefined {
  if (!(error instanceof Error) || !("code" in error)) return undefined;
  return typeof error.code === "string" ? error.code : undefined;
}

function reasonOf(cause: unknown): string {
  return cause instanceof Error ? cause.message : String(cause);
}

function adviceFor(cause: unknown): string {
  switch (errorCode(cause)) {
    case "ENOSPC":
    case "EDQUOT":
      return "free some space, then start the node again";
    case "EFBIG":
      return "raise the file size limit (ulimit -f), then start the node again";
    case "EACCES":
    case "EPERM":
    case "EROFS":
      return "make the folder writable for this user, then start the node again";
    default:
      return "check the disk, then start the node again";
  }
}
