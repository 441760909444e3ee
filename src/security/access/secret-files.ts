// Watches token and key files for changes, and replaces them atomically.
import { statSync, closeSync, fsyncSync, openSync, renameSync, rmSync, writeSync } from "node:fs";

// WatchedFile reloads a file whenever it changes. Invalid content is reported and the previous version stays in
// use, so no caller is rejected while the file is being replaced.

/** Polls because Kubernetes replaces secrets through symlinks, which file system watches miss. */
const LOOK_MS = 5_000;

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
  readonly lookMs?: number | undefined;
}

export class WatchedFile<T> {
  readonly #options: WatchedFileOptions<T>;
  readonly #timer: NodeJS.Timeout;
  readonly #listeners = new Set<() => void>();
  #current: T;
  /** Fingerprint of the file when `current` was read. */
  #sign: string;
  /**
   * The error from the last poll. It is reported only if it repeats, because the file may have been partly
   * written.
   */
  #doubt: string | undefined;
  #trouble: string | undefined;

  /** @throws AccessError if the file cannot be used */
  constructor(options: WatchedFileOptions<T>) {
    this.#options = options;
    this.#sign = signOf(options.file);
    this.#current = options.read(options.file);
    this.#timer = setInterval(() => this.look(), options.lookMs ?? LOOK_MS).unref();
  }

  get current(): T {
    return this.#current;
  }

  /** A problem that an operator must fix, if any. */
  get trouble(): string | undefined {
    return this.#trouble;
  }

  /** Calls `listener` after each poll, even if nothing changed, so that it can check for expiry. */
  onLook(listener: () => void): void {
    this.#listeners.add(listener);
  }

  /** Reloads the file immediately if it has changed. */
  look(): void {
    const { file, read, log } = this.#options;
    const sign = signOf(file);
    if (sign === this.#sign) {
      this.#doubt = this.#trouble = undefined;
    } else {
      try {
        this.#current = read(file);
        this.#sign = sign;
        this.#doubt = this.#trouble = undefined;
        log?.info(`reloaded ${file}`);
      } catch (error) {
        if (!(error instanceof AccessError)) throw error;
        const trouble = `${error.message}; the previous version is still in use`;
        const isNews = this.#doubt === error.message && this.#trouble !== trouble;
        this.#doubt = error.message;
        if (isNews) {
          this.#trouble = trouble;
          log?.warn(trouble);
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

function signOf(file: string): string {
  const found = statSync(file, { bigint: true, throwIfNoEntry: false });
  return found === undefined ? "none" : `${found.ino} ${found.size} ${found.mtimeNs}`;
}

/**
 * Replaces a file atomically with one that only its owner can read. A concurrent command is rejected, because
 * one of the two changes would be lost.
 * @param content returns the new content, and is called while the lock is held
 * @throws AccessError, or whatever `content` throws
 */
export function replaceFile(file: string, content: () => string): void {
  const next = `${file}.new`;
  let opened: number;
  try {
    opened = openSync(next, "wx", 0o600);
  } catch (error) {
    const code = codeOf(error);
    throw new AccessError(
      code === "EEXIST"
        ? `${next} exists: another command is changing ${file}; remove it if none is running`
        : `${next} cannot be written (${code})`,
    );
  }
  try {
    writeSync(opened, content());
    fsyncSync(opened);
  } catch (error) {
    rmSync(next);
    throw error;
  } finally {
    closeSync(opened);
  }
  renameSync(next, file);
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
export function codeOf(error: unknown): string {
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
