// A file that is read again whenever it changes. What cannot be used is told of and not taken: what there was
// before stays in use, so that nobody is refused while the file is being replaced.
import { statSync } from "node:fs";
import { AccessError } from "./errors.js";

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
