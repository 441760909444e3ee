// The revocations that a machine has seen, one token ID per line. They are kept outside the log, because restoring an
// older backup replaces the log, and must not make a token valid again.
import { readFileSync } from "node:fs";
import { appendFile } from "node:fs/promises";
import path from "node:path";
import type { FileLog } from "./secret-files.js";
import { TOKEN_ID } from "./token-file.js";

const FILE_NAME = "revoked-tokens";

export function readRevocations(dataDir: string): string[] {
  try {
    const lines = readFileSync(path.join(dataDir, FILE_NAME), "utf8").split("\n");
    // A crash can cut a line off.
    return lines.filter((line) => TOKEN_ID.test(line));
  } catch {
    // Nothing has been revoked yet, or this is a gateway without access to a data directory.
    return [];
  }
}

/** Only appends, because the nodes of `taskmesh up` share the file. */
export class RevocationWriter {
  readonly #file: string;
  readonly #log: FileLog;
  readonly #savedIds: Set<string>;
  #isWriting = false;
  #hasWarned = false;

  constructor(dataDir: string, log: FileLog) {
    this.#file = path.join(dataDir, FILE_NAME);
    this.#log = log;
    this.#savedIds = new Set(readRevocations(dataDir));
  }

  /** Never rejects. Call it periodically, which retries a write that failed. */
  async save(revokedIds: ReadonlySet<string>): Promise<void> {
    if (this.#isWriting || revokedIds.size === this.#savedIds.size) return;
    const ids = [...revokedIds].filter((id) => !this.#savedIds.has(id));
    if (ids.length === 0) return;
    this.#isWriting = true;
    try {
      await appendFile(this.#file, `\n${ids.join("\n")}\n`, { mode: 0o600, flush: true });
    } catch (error) {
      if (!this.#hasWarned) this.#log.warn(`cannot store revoked tokens: ${String(error)}`);
      this.#hasWarned = true;
      return;
    } finally {
      this.#isWriting = false;
    }
    for (const id of ids) this.#savedIds.add(id);
    // The set may have grown during the write.
    await this.save(revokedIds);
  }
}
