// A kernel lock on a file, which one process holds at a time. The kernel releases it when that process exits, even
// after kill -9. A second file names the holder, but only for messages.
//
// Node.js has no call that locks a file, but its SQLite does: a write transaction on an empty database holds a POSIX
// lock. A process loses such a lock when it closes any descriptor of the file, so only SQLite may open a held file.
import { accessSync, constants, readFileSync, statSync, writeFileSync } from "node:fs";
import { hostname } from "node:os";
import { DatabaseSync } from "node:sqlite";

const CHECK_INTERVAL_MS = 500;
const SQLITE_BUSY = 5;

/**
 * Takes the lock unless it is held.
 * @param lostError creates the error that reports the removal of the file
 * @returns the lock, or a description of its holder such as "process 7 on host b"
 */
export function lockDirectory(
  file: string,
  lostError: () => Error,
): DirectoryLock | { readonly holder: string } {
  // SQLite would reject the text that earlier releases have left in the file.
  if (statSync(file, { throwIfNoEntry: false })?.size !== 0) writeFileSync(file, "");
  // SQLite would open a read-only file, and take no lock.
  accessSync(file, constants.R_OK | constants.W_OK);
  const inode = statSync(file).ino;
  const database = beginTransaction(file);
  if (database === undefined) return { holder: readHolder(file) || "another process" };
  try {
    writeFileSync(holderFileOf(file), `process ${process.pid} on host ${hostname()}`);
  } catch {
    // A full disk must not prevent the lock.
  }
  return new DirectoryLock(file, inode, database, lostError);
}

/** Returns undefined if the file is locked. The transaction never commits, so it writes nothing to the disk. */
function beginTransaction(file: string): DatabaseSync | undefined {
  const database = new DatabaseSync(file);
  try {
    // With EXCLUSIVE, two contenders could both fail, because each reads the file first.
    database.exec("PRAGMA journal_mode = MEMORY; BEGIN IMMEDIATE");
    return database;
  } catch (error) {
    database.close();
    if ((error as { readonly errcode?: number }).errcode === SQLITE_BUSY) return undefined;
    throw error;
  }
}

const holderFileOf = (file: string): string => `${file}.holder`;

function readHolder(file: string): string {
  try {
    return readFileSync(holderFileOf(file), "utf8");
  } catch {
    return "";
  }
}

/** Detects the removal of its file, after which another process could lock a new one. Obtain one from `lockDirectory`. */
export class DirectoryLock {
  readonly #lost = new AbortController();
  readonly #file: string;
  readonly #database: DatabaseSync;
  readonly #inode: number;
  readonly #lostError: () => Error;
  readonly #timer = setInterval(() => this.#detectRemoval(), CHECK_INTERVAL_MS).unref();
  #isReleased = false;

  constructor(file: string, inode: number, database: DatabaseSync, lostError: () => Error) {
    this.#file = file;
    this.#inode = inode;
    this.#database = database;
    this.#lostError = lostError;
  }

  /** Aborted with `lostError` soon after the file was removed. */
  get lost(): AbortSignal {
    return this.#lost.signal;
  }

  /**
   * Call this before each change to the directory. It takes a few microseconds.
   * @throws `lostError`
   */
  check(): void {
    this.#detectRemoval();
    this.#lost.signal.throwIfAborted();
  }

  /** The file stays, because a contender may have opened it. */
  release(): void {
    if (this.#isReleased) return;
    this.#isReleased = true;
    clearInterval(this.#timer);
    this.#database.close();
  }

  #detectRemoval(): void {
    try {
      if (statSync(this.#file, { throwIfNoEntry: false })?.ino === this.#inode) return;
    } catch {
      // The next write reports a failing disk.
      return;
    }
    this.#lost.abort(this.#lostError());
  }
}
