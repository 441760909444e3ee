// Writes the audit log, with one JSON line for each mutating call, including rejected ones. Full files are
// rotated and the oldest is deleted.
import { closeSync, mkdirSync, openSync, renameSync, rmSync, statSync } from "node:fs";
import path from "node:path";
import { type Logger, pino, stdTimeFunctions } from "pino";
import { AccessError } from "./secret-files.js";
import type { Right } from "./grants.js";

/** Maximum bytes buffered for a slow disk. Further lines are dropped with a warning. */
const MAX_BUFFERED_BYTES = 16 * 1_048_576;
const LOSS_WARNING_INTERVAL_MS = 60_000;
const MAX_TEXT_LENGTH = 512;

export interface AuditedCall {
  /** The name of the token, or the identity in the certificate. */
  readonly who: string;
  /** Such as `POST /tasks` or `mesh.v1.TaskService/CancelTask`. */
  readonly call: string;
  /** The path, ID or name that the call affects. Empty if `call` already identifies it. */
  readonly target: string;
  /** Address of the caller. */
  readonly from: string;
  /** HTTP or gRPC status of the response. */
  readonly outcome: string;
}

export interface AuditLogOptions {
  readonly folder: string;
  /** Name of the process, which is the file's only writer. */
  readonly name: string;
  /** Maximum size of one file. */
  readonly maxBytes: number;
  /** Number of files to keep, including the current one. */
  readonly files: number;
  readonly log: { warn(message: string): void };
}

/** Whether calls that require this right are audited. */
export function isAudited(right: Right): boolean {
  return right === "submit" || right === "operate" || right === "admin";
}

export class AuditLog {
  readonly #options: AuditLogOptions;
  readonly #file: string;
  readonly #destination: ReturnType<typeof pino.destination>;
  readonly #lines: Logger;
  #sizeBytes: number;
  /** While true, lines still go to the previous file. */
  #isOpening = false;
  #lossWarnedAtMs = Number.NEGATIVE_INFINITY;

  /** @throws AccessError if the file cannot be written */
  constructor(options: AuditLogOptions) {
    const { folder, name } = options;
    this.#options = options;
    this.#file = path.join(folder, `${name}.jsonl`);
    try {
      mkdirSync(folder, { recursive: true, mode: 0o700 });
      // Open the file now, to detect an unwritable one at startup.
      closeSync(openSync(this.#file, "a", 0o600));
      this.#sizeBytes = statSync(this.#file).size;
    } catch (error) {
      const reason = error instanceof Error ? error.message : String(error);
      throw new AccessError(`the audit log cannot be written: ${reason}`);
    }
    this.#destination = pino.destination({
      dest: this.#file,
      sync: false,
      maxLength: MAX_BUFFERED_BYTES,
      mode: 0o600,
    });
    this.#destination.on("ready", () => (this.#isOpening = false));
    disableFlushUntilOpen(this.#destination);
    this.#destination.on("drop", () =>
      this.#warnOfLoss("the disk cannot keep up with the request rate"),
    );
    this.#destination.on("error", (error: Error) => this.#warnOfLoss(error.message));
    const write = (line: string): void => this.#write(line);
    this.#lines = pino({ base: null, timestamp: stdTimeFunctions.isoTime }, { write });
  }

  write(call: AuditedCall): void {
    const { who, target, ...rest } = call;
    const truncate = (text: string): string => text.slice(0, MAX_TEXT_LENGTH);
    this.#lines.info({ who: truncate(who), target: truncate(target), ...rest });
  }

  /** Flushes buffered lines and closes the file. */
  close(): void {
    this.#destination.end();
  }

  #write(line: string): void {
    const { maxBytes } = this.#options;
    const lineBytes = Buffer.byteLength(line);
    this.#sizeBytes += lineBytes;
    if (this.#sizeBytes > maxBytes && !this.#isOpening) {
      this.#rotate();
      this.#sizeBytes = lineBytes;
    }
    this.#destination.write(line);
  }

  /** Renames `gateway.jsonl` to `gateway.jsonl.1`, that to `.2`, and so on. */
  #rotate(): void {
    try {
      for (let index = this.#options.files - 1; index > 0; index -= 1) {
        const newer = index === 1 ? this.#file : `${this.#file}.${index - 1}`;
        if (statSync(newer, { throwIfNoEntry: false })) renameSync(newer, `${this.#file}.${index}`);
      }
      if (this.#options.files === 1) rmSync(this.#file, { force: true });
      this.#isOpening = true;
      this.#destination.reopen(this.#file);
    } catch (error) {
      this.#warnOfLoss(error instanceof Error ? error.message : String(error));
    }
  }

  #warnOfLoss(reason: string): void {
    const nowMs = performance.now();
    if (nowMs - this.#lossWarnedAtMs < LOSS_WARNING_INTERVAL_MS) return;
    this.#lossWarnedAtMs = nowMs;
    this.#options.log.warn(`entries were dropped from the audit log ${this.#file}: ${reason}`);
  }
}

/**
 * Disables the flush on exit until the file is open. It would throw and hide the reason for a startup failure.
 */
function disableFlushUntilOpen(destination: ReturnType<typeof pino.destination>): void {
  const flush = destination.flushSync.bind(destination);
  destination.flushSync = () => undefined;
  destination.once("ready", () => (destination.flushSync = flush));
}
