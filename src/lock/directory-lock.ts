// A kernel lock on a file, which one process holds at a time. The kernel releases it when that process exits, even
// after kill -9. The file names its holder, but only for messages.
import {
  closeSync,
  fstatSync,
  ftruncateSync,
  openSync,
  readFileSync,
  statSync,
  writeSync,
} from "node:fs";
import { createRequire } from "node:module";
import { hostname } from "node:os";

const CHECK_INTERVAL_MS = 500;

/**
 * Uses open file description locks on Linux and flock on macOS. The package's own loader rejects Alpine, although the
 * binary needs nothing that musl lacks. The binary of version 1.6 crashes Node.js 20.
 */
const NATIVE_LOCKS = `./prebuilds/${process.platform}-${process.arch}/fs-native-extensions.node`;

interface NativeLocks {
  /** Throws EAGAIN if the lock is held. A length of 0 covers the whole file. */
  tryLock(fd: number, offset: number, length: number, isExclusive: boolean): void;
}

/**
 * Takes the lock unless it is held.
 * @param lostError creates the error that reports the removal of the file
 * @returns the lock, or a description of its holder such as "process 7 on host b"
 */
export function lockDirectory(
  file: string,
  lostError: () => Error,
): DirectoryLock | { readonly holder: string } {
  const entry = createRequire(import.meta.url).resolve("fs-native-extensions");
  const native = createRequire(entry)(NATIVE_LOCKS) as NativeLocks;
  const fd = openSync(file, "a+");
  try {
    native.tryLock(fd, 0, 0, true);
  } catch (error) {
    closeSync(fd);
    if ((error as NodeJS.ErrnoException).code !== "EAGAIN") throw error;
    return { holder: readFileSync(file, "utf8") || "another process" };
  }
  try {
    ftruncateSync(fd);
    writeSync(fd, `process ${process.pid} on host ${hostname()}`);
  } catch {
    // A full disk must not prevent the lock.
  }
  return new DirectoryLock(file, fd, lostError);
}

/** Detects the removal of its file, after which another process could lock a new one. Obtain one from `lockDirectory`. */
export class DirectoryLock {
  readonly #lost = new AbortController();
  readonly #file: string;
  readonly #fd: number;
  readonly #inode: number;
  readonly #lostError: () => Error;
  readonly #timer = setInterval(() => this.#detectRemoval(), CHECK_INTERVAL_MS).unref();
  #isReleased = false;

  constructor(file: string, fd: number, lostError: () => Error) {
    this.#file = file;
    this.#fd = fd;
    this.#inode = fstatSync(fd).ino;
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
    closeSync(this.#fd);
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
