// Watches a module with all that it imports, and says when what is written there has changed.
import { createHash } from "node:crypto";
import { type FSWatcher, watch } from "node:fs";
import path from "node:path";
import { moduleFiles } from "../../worker/typescript/module-files.js";

/** An editor writes a file in several steps. */
const SETTLE_MS = 100;
/** Where the system has no more watches to give, and for files that changed unseen. */
const LOOK_MS = 2_000;

export class ModuleWatch {
  readonly #file: string;
  readonly #changed: () => Promise<void>;
  /** By folder: editors put a new file in the place of the old one. */
  readonly #folders = new Map<string, FSWatcher | undefined>();
  #print = "";
  #timer: NodeJS.Timeout | undefined;
  #looking = false;
  #closed = false;

  private constructor(file: string, changed: () => Promise<void>) {
    this.#file = file;
    this.#changed = changed;
  }

  /**
   * @param file absolute path of the module
   * @param changed called after each change, and again only when it has settled; it never rejects
   */
  static async start(file: string, changed: () => Promise<void>): Promise<ModuleWatch> {
    const module = new ModuleWatch(file, changed);
    module.#print = await module.#read();
    module.#lookIn(LOOK_MS);
    return module;
  }

  close(): void {
    this.#closed = true;
    clearTimeout(this.#timer);
    for (const watcher of this.#folders.values()) watcher?.close();
  }

  #lookIn(ms: number): void {
    if (this.#closed || this.#looking) return;
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => void this.#look(), ms);
  }

  async #look(): Promise<void> {
    this.#looking = true;
    const print = await this.#read();
    if (print !== this.#print && !this.#closed) {
      this.#print = print;
      await this.#changed();
    }
    this.#looking = false;
    this.#lookIn(LOOK_MS);
  }

  /** Reads the module anew; a text that differs where any of its files does. */
  async #read(): Promise<string> {
    const files = await moduleFiles(this.#file);
    const hash = createHash("sha256");
    for (const [file, text] of files) hash.update(`${file}\0${text.length}\0${text}`);
    const folders = new Set([this.#file, ...files.keys()].map((file) => path.dirname(file)));
    for (const folder of folders) this.#watch(folder);
    return hash.digest("hex");
  }

  #watch(folder: string): void {
    if (this.#folders.has(folder) || this.#closed) return;
    try {
      const watcher = watch(folder, () => this.#lookIn(SETTLE_MS));
      // It is looked at now and then all the same.
      watcher.on("error", () => watcher.close());
      this.#folders.set(folder, watcher);
    } catch {
      this.#folders.set(folder, undefined);
    }
  }
}
