// Watches token and key files for changes, and replaces them atomically.
import {
  accessSync,
  constants,
  statSync,
  closeSync,
  existsSync,
  fchmodSync,
  fchownSync,
  fstatSync,
  fsyncSync,
  openSync,
  realpathSync,
  renameSync,
  rmSync,
  writeFileSync,
} from "node:fs";
import { dirname } from "node:path";

// WatchedFile reloads a file whenever it changes. Invalid content is reported and the previous version stays in
// use, so no caller is rejected while the file is being replaced.

/** Polls because Kubernetes replaces secrets through symlinks, which file system watches miss. */
export const POLL_INTERVAL_MS = 5_000;

/** The logging interface of this module. A pino logger satisfies it. */
export interface FileLog {
  info(message: string): void;
  warn(message: string): void;
}

export interface WatchedFileOptions<T> {
  readonly file: string;
  /** @throws AccessError */
  readonly read: (file: string) => T;
  readonly log?: FileLog | undefined;
  /** Poll interval. Default: 5,000. */
  readonly checkIntervalMs?: number | undefined;
}

export class WatchedFile<T> {
  readonly #options: WatchedFileOptions<T>;
  readonly #timer: NodeJS.Timeout;
  readonly #listeners = new Set<() => void>();
  #current: T;
  /** Fingerprint of the file when `current` was read. */
  #fingerprint: string;
  /**
   * The error from the last poll. It is reported only if it repeats, because the file may have been partly
   * written.
   */
  #lastError: string | undefined;
  #problem: string | undefined;

  /** @throws AccessError if the file cannot be used */
  constructor(options: WatchedFileOptions<T>) {
    this.#options = options;
    this.#fingerprint = fingerprintOf(options.file);
    this.#current = options.read(options.file);
    this.#timer = setInterval(
      () => this.poll(),
      options.checkIntervalMs ?? POLL_INTERVAL_MS,
    ).unref();
  }

  get current(): T {
    return this.#current;
  }

  /** A problem that an operator must fix, if any. */
  get problem(): string | undefined {
    return this.#problem;
  }

  /** Calls `listener` after each poll, even if nothing changed, so that it can check for expiry. */
  onPoll(listener: () => void): void {
    this.#listeners.add(listener);
  }

  /** Reloads the file immediately if it has changed. */
  poll(): void {
    const { file, read, log } = this.#options;
    const fingerprint = fingerprintOf(file);
    if (fingerprint === this.#fingerprint) {
      this.#lastError = this.#problem = undefined;
    } else {
      try {
        this.#current = read(file);
        this.#fingerprint = fingerprint;
        this.#lastError = this.#problem = undefined;
        log?.info(`reloaded ${file}`);
      } catch (error) {
        if (!(error instanceof AccessError)) throw error;
        const problem = `${error.message}; the previous version is still in use`;
        const shouldReport = this.#lastError === error.message && this.#problem !== problem;
        this.#lastError = error.message;
        if (shouldReport) {
          this.#problem = problem;
          log?.warn(problem);
        }
      }
    }
    for (const listener of this.#listeners) listener();
  }

  /** Stops polling. */
  close(): void {
    clearInterval(this.#timer);
    this.#listeners.clear();
  }
}

function fingerprintOf(file: string): string {
  try {
    const { ino, size, mtimeNs } = statSync(file, { bigint: true });
    return `${ino} ${size} ${mtimeNs}`;
  } catch {
    // Reading the file reports the cause.
    return "inaccessible";
  }
}

/**
 * Replaces a file atomically, and keeps its owner and permissions. Only the owner can read a new file. A concurrent
 * command is rejected, because one of the two changes would be lost.
 * @param content returns the new content, and is called while the lock is held
 * @throws AccessError, or whatever `content` throws
 */
export function replaceFile(path: string, content: () => string): void {
  const file = existsSync(path) ? realpathSync(path) : path;
  const tempFile = `${file}.new`;
  let fd: number;
  try {
    fd = openSync(tempFile, "wx", 0o600);
  } catch (error) {
    const code = codeOf(error);
    throw new AccessError(
      code === "EEXIST"
        ? `${tempFile} exists: another command is changing ${file}; remove it if none is running`
        : `${tempFile} cannot be written (${code})`,
    );
  }
  try {
    writeFileSync(fd, content());
    inheritAccess(fd, file);
    fsyncSync(fd);
    renameSync(tempFile, file);
  } catch (error) {
    rmSync(tempFile);
    const isSystemError = error instanceof Error && "syscall" in error;
    throw isSystemError ? new AccessError(`${file} cannot be written (${codeOf(error)})`) : error;
  } finally {
    closeSync(fd);
  }
}

/** False if the file exists in a directory that this process cannot write to. */
export function isReplaceable(path: string): boolean {
  try {
    accessSync(dirname(realpathSync(path)), constants.W_OK);
    return true;
  } catch (error) {
    return codeOf(error) === "ENOENT";
  }
}

/** Creates a file that only its owner can read. @throws the system's error, also if the file exists */
export function createSecretFile(file: string, content: string): void {
  const fd = openSync(file, "wx", 0o600);
  try {
    inheritDirectoryOwner(fd, file);
    writeFileSync(fd, content);
  } finally {
    closeSync(fd);
  }
}

/** Keeps the file readable for a service that runs as another user than the command. */
function inheritAccess(fd: number, file: string): void {
  const previous = statSync(file, { throwIfNoEntry: false });
  if (previous === undefined) {
    inheritDirectoryOwner(fd, file);
    return;
  }
  const { uid, gid, mode } = previous;
  const own = fstatSync(fd);
  fchmodSync(fd, mode & 0o777);
  if (own.uid === uid && own.gid === gid) return;
  try {
    // Only root can give a file away, but a member of its group can keep the group.
    fchownSync(fd, own.uid === 0 ? uid : own.uid, gid);
  } catch {
    const losesReaders = (mode & 0o004) === 0 && (own.uid !== uid || (mode & 0o040) !== 0);
    if (losesReaders)
      throw new AccessError(
        `${file} would become unreadable: run the command as its owner or as root`,
      );
  }
}

function inheritDirectoryOwner(fd: number, file: string): void {
  const { uid, gid } = statSync(dirname(file));
  if (uid !== 0 && fstatSync(fd).uid === 0) fchownSync(fd, uid, gid);
}

/** @param remedy advice to include if the file is missing */
export function readFailure(file: string, error: unknown, remedy: string): string {
  const code = codeOf(error);
  if (code === "ENOENT") return `${file} does not exist: ${remedy}`;
  return `${file} cannot be read (${code})`;
}

export function isMissing(file: string): boolean {
  try {
    closeSync(openSync(file, "r"));
    return false;
  } catch (error) {
    return codeOf(error) === "ENOENT";
  }
}

/** The system error code, such as ENOENT. */
function codeOf(error: unknown): string {
  return error instanceof Error && "code" in error ? String(error.code) : String(error);
}

/** Thrown if tokens or keys cannot be used. The message names the file and the remedy. */
export class AccessError extends Error {
  override readonly name = "AccessError";

  /** What a command prints before it exits. */
  get exitLine(): string {
    return this.message;
  }
}
