// Files of tokens and keys: watched for changes and replaced atomically.
import { statSync, closeSync, fsyncSync, openSync, renameSync, rmSync, writeSync } from "node:fs";

// A file that is read again whenever it changes. What cannot be used is told of and not taken: what there was
// before stays in use, so that nobody is refused while the file is being replaced.

/** Secrets of Kubernetes are replaced by links, which the system's own watches miss. */
const LOOK_MS = 5_000;

/** What this asks of a log; a pino logger is one. */
export interface FileLog {
  info(message: string): void;
  warn(message: string): void;
}

export interface WatchedFileOptions<T> {
  readonly file: string;
  /** @throws AccessError */
  readonly read: (file: string) => T;
  readonly log?: FileLog | undefined;
  /** How often the file is looked at. Default: 5,000. */
  readonly lookMs?: number | undefined;
}

export class WatchedFile<T> {
  readonly #options: WatchedFileOptions<T>;
  readonly #timer: NodeJS.Timeout;
  readonly #listeners = new Set<() => void>();
  #current: T;
  /** Of the file when `current` was read. */
  #sign: string;
  /** Why it was not taken at the last look: a file that is being written is half of one for a moment. */
  #doubt: string | undefined;
  #trouble: string | undefined;

  /** @throws AccessError where the file cannot be used */
  constructor(options: WatchedFileOptions<T>) {
    this.#options = options;
    this.#sign = signOf(options.file);
    this.#current = options.read(options.file);
    this.#timer = setInterval(() => this.look(), options.lookMs ?? LOOK_MS).unref();
  }

  get current(): T {
    return this.#current;
  }

  /** What somebody has to mend, in words; undefined while all is well. */
  get trouble(): string | undefined {
    return this.#trouble;
  }

  /** Calls `listener` after each look, whether anything has changed or not: time has passed at any rate. */
  onLook(listener: () => void): void {
    this.#listeners.add(listener);
  }

  /** Reads the file now where it has changed, and not at the next turn. */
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

  /** Looks no more. */
  close(): void {
    clearInterval(this.#timer);
    this.#listeners.clear();
  }
}

function signOf(file: string): string {
  const found = statSync(file, { bigint: true, throwIfNoEntry: false });
  return found === undefined ? "none" : `${found.ino} ${found.size} ${found.mtimeNs}`;
}

// Writes a file of secrets anew, so that whoever reads it meanwhile has either the old one or the new one.

/**
 * Its owner alone may read the file. A second command that comes meanwhile is refused, as one of the two changes would be
 * lost.
 * @param content of the new file; called once nobody else can change it
 * @throws AccessError, and whatever `content` throws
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

/** Such as ENOENT. */
export function codeOf(error: unknown): string {
  return error instanceof Error && "code" in error ? String(error.code) : String(error);
}

// What can be wrong with what access is decided by.

/** Thrown where tokens or keys cannot be used; the message names the file and what to do. */
export class AccessError extends Error {
  override readonly name = "AccessError";

  /** What a command prints before it exits. */
  get exitLine(): string {
    return this.message;
  }
}
