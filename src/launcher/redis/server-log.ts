// Follows the log of a redis-server process and limits its size. The log has facts that no command reports, such as
// why a start or a full sync failed.
import { copyFile, type FileHandle, open, rename, rm } from "node:fs/promises";
import { hideSecrets, type Secrets } from "../../contract/input/secret-text.js";
import { SingleFlight } from "../../platform/collections/single-flight.js";
import { errorCodeOf } from "../../tooling/exit.js";

/** A log that reaches this size replaces `<log>.1`. */
export const MAX_LOG_BYTES = 4 * 1_048_576;
const CHUNK_BYTES = 65_536;

const LOAD_FAILURE = new RegExp(
  [
    "reading the append only file",
    "AOF loading aborted",
    "AOF MANIFEST FILE ERROR",
    "(AOF|append log) file .*(doesn't exist|No such file)",
    "truncated file is not the last",
    "error in RDB reading",
    "error loading the DB",
    "BUG REPORT START",
  ].join("|"),
  "i",
);
/** Redis loaded its files, or failed for a reason that an empty directory would not fix. */
const OTHER_CAUSE = /Ready to accept connections|Permission denied|Too many open files/i;
/** Every sync begins with one of these. The lines that follow differ between versions. */
const SYNC_STARTED = /Trying a partial resynchronization|Partial resynchronization not possible/;
const SYNC_FINISHED = /sync: Finished with success|Successful partial resynchronization/i;
const WARNING_MARK = " # ";

/** What a process has logged since its start. */
export class LogFacts {
  /** The first warning of the last full sync that had one. Later warnings are its consequences. */
  syncFailure: string | undefined;
  #awaitsSyncWarning = false;
  #hasLoadFailure = false;
  #hasOtherCause = false;
  #isConfigError = false;
  #lacksTls = false;
  #lastLine: string | undefined;
  #lastWarning: string | undefined;
  readonly #secrets: Secrets;

  /** @param secrets are removed from the lines that the facts quote */
  constructor(secrets: Secrets = []) {
    this.#secrets = secrets;
  }

  /** Whether it could not load its data files. */
  get hasDamagedFiles(): boolean {
    return this.#hasLoadFailure && !this.#hasOtherCause;
  }

  /** The last warning since it became ready, or the reason why it did not. */
  get exitCause(): string | undefined {
    if (this.#lacksTls)
      return "it was built without TLS; set TASKMESH_REDIS_SERVER to one with TLS";
    return this.#isConfigError ? this.#lastLine : this.#lastWarning;
  }

  add(line: string): void {
    if (line.trim() === "") return;
    // The server quotes a directive that it rejects, in which a password may be escaped.
    if (!line.startsWith(">>> ")) this.#lastLine = hideSecrets(line, this.#secrets);
    this.#hasLoadFailure ||= LOAD_FAILURE.test(line);
    this.#hasOtherCause ||= OTHER_CAUSE.test(line);
    this.#isConfigError ||= line.includes("FATAL CONFIG FILE ERROR");
    this.#lacksTls ||= line.startsWith(">>> 'tls-port");
    if (/Ready to accept connections/i.test(line)) {
      this.#lastWarning = undefined;
    } else if (SYNC_STARTED.test(line)) {
      this.#awaitsSyncWarning = true;
    } else if (SYNC_FINISHED.test(line)) {
      this.syncFailure = undefined;
      this.#awaitsSyncWarning = false;
    } else if (line.includes(WARNING_MARK)) {
      const warning = line.slice(line.indexOf(WARNING_MARK) + WARNING_MARK.length);
      this.#lastWarning = hideSecrets(warning, this.#secrets);
      if (this.#awaitsSyncWarning) this.syncFailure = this.#lastWarning;
      this.#awaitsSyncWarning = false;
    }
  }
}

export class ServerLog {
  readonly file: string;
  facts: LogFacts;
  readonly #secrets: Secrets;
  #offset = 0;
  readonly #reading = new SingleFlight(() => this.#read());

  constructor(file: string, secrets: Secrets = []) {
    this.file = file;
    this.facts = new LogFacts(secrets);
    this.#secrets = secrets;
  }

  /** Call this before each start, so that the log and the facts describe one process. */
  async reset(): Promise<void> {
    await this.update();
    await rename(this.file, `${this.file}.1`).catch(ignoreMissing);
    this.facts = new LogFacts(this.#secrets);
    this.#offset = 0;
  }

  /** Reads the new lines, and rotates the log if it has reached its maximum size. */
  update(): Promise<void> {
    return this.#reading.run();
  }

  async #read(): Promise<void> {
    await using handle = await open(this.file, "r+").catch(ignoreMissing);
    if (handle === undefined) return;
    const { size } = await handle.stat();
    // Another program has truncated the log.
    if (size < this.#offset) this.#offset = 0;
    // A log from a release that did not limit it can be huge.
    this.#offset = Math.max(this.#offset, size - 2 * MAX_LOG_BYTES);
    if (size > this.#offset) await this.#readLines(handle);
    if (size >= MAX_LOG_BYTES) await this.#rotate(handle, size);
  }

  async #readLines(handle: FileHandle): Promise<void> {
    const buffer = Buffer.allocUnsafe(CHUNK_BYTES);
    for (;;) {
      const { bytesRead } = await handle.read(buffer, 0, CHUNK_BYTES, this.#offset);
      const wholeLineBytes = buffer.subarray(0, bytesRead).lastIndexOf("\n") + 1;
      // An incomplete line is read next time, unless it fills the buffer.
      const length = wholeLineBytes === 0 && bytesRead === CHUNK_BYTES ? bytesRead : wholeLineBytes;
      for (const line of buffer.toString("utf8", 0, length).split("\n")) this.facts.add(line);
      this.#offset += length;
      if (bytesRead < CHUNK_BYTES) return;
    }
  }

  /** The server keeps the file open for appending, so it is copied and truncated instead of renamed. */
  async #rotate(handle: FileHandle, size: number): Promise<void> {
    const previous = `${this.file}.1`;
    await rm(previous, { force: true });
    // If the disk is full, the space matters more than the old lines.
    if (size <= 2 * MAX_LOG_BYTES) await copyFile(this.file, previous).catch(() => undefined);
    await this.#readLines(handle);
    await handle.truncate();
    this.#offset = 0;
  }
}

export function ignoreMissing(error: unknown): undefined {
  if (errorCodeOf(error) !== "ENOENT") throw error;
  return undefined;
}
