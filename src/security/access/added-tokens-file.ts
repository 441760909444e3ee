// A machine's copy of the tokens that the log has added. Like the revocations, it is kept outside the log, because
// restoring an older backup replaces the log, and must not invalidate a newer token.
import { readFileSync } from "node:fs";
import { rename, writeFile } from "node:fs/promises";
import path from "node:path";
import { z } from "zod";
import type { FileLog } from "./secret-files.js";
import { storedTokenSchema } from "./token-file.js";

const FILE_NAME = "added-tokens.json";

const addedTokens = z.object({
  meshId: z.string(),
  /** The log index of the latest change. */
  index: z.int(),
  tokens: z.array(storedTokenSchema).readonly(),
});

export type AddedTokens = z.infer<typeof addedTokens>;

/** Undefined unless one of these meshes wrote the file. A machine must not bring tokens into an unrelated mesh. */
export function readAddedTokens(
  dataDir: string,
  meshIds: readonly string[],
): AddedTokens | undefined {
  try {
    const saved = addedTokens.parse(
      JSON.parse(readFileSync(path.join(dataDir, FILE_NAME), "utf8")),
    );
    return meshIds.includes(saved.meshId) ? saved : undefined;
  } catch {
    // The next change replaces a file that is missing or damaged.
    return undefined;
  }
}

export class AddedTokensWriter {
  readonly #file: string;
  readonly #tempFile: string;
  readonly #meshId: string;
  readonly #log: FileLog;
  #savedIndex: number;
  #lastWrite = Promise.resolve();
  #hasWarned = false;

  /** @param nodeId names the temporary file, because the nodes of `taskmesh up` share the directory */
  constructor(dataDir: string, nodeId: string, meshId: string, log: FileLog) {
    this.#file = path.join(dataDir, FILE_NAME);
    this.#tempFile = `${this.#file}.${nodeId}`;
    this.#meshId = meshId;
    this.#log = log;
    this.#savedIndex = readAddedTokens(dataDir, [meshId])?.index ?? 0;
  }

  /** Ignores a state that is older than the file. Call it periodically, which retries a write that failed. */
  save(index: number, tokens: AddedTokens["tokens"]): void {
    this.#lastWrite = this.#lastWrite
      .then(() => this.#write({ meshId: this.#meshId, index, tokens }))
      .catch((error: unknown) => {
        if (!this.#hasWarned) this.#log.warn(`cannot store added tokens: ${String(error)}`);
        this.#hasWarned = true;
      });
  }

  async #write(content: AddedTokens): Promise<void> {
    if (content.index <= this.#savedIndex) return;
    await writeFile(this.#tempFile, JSON.stringify(content), { mode: 0o600, flush: true });
    await rename(this.#tempFile, this.#file);
    this.#savedIndex = content.index;
  }
}
