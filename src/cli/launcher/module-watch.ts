// Watches a module and everything it imports for content changes.
import { createHash } from "node:crypto";
import { type FSWatcher, watch } from "node:fs";
import path from "node:path";
import { moduleFiles } from "../../worker/typescript/module-files.js";

/** Debounce delay, because editors write a file in several steps. */
const SETTLE_MS = 100;
/** Polling interval, in case the system runs out of watches or misses an event. */
const LOOK_MS = 2_000;

export class ModuleWatch {
  readonly #file: string;
  readonly #changed: () => Promise<void>;
  /** Watches folders, not files, because editors replace a file when they save it. */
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
   * @param changed called after each change, never concurrently; it must not reject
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

  /** Rereads the module's files and returns a hash of their contents. */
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
      // Polling still detects changes.
      watcher.on("error", () => watcher.close());
      this.#folders.set(folder, watcher);
    } catch {
      this.#folders.set(folder, undefined);
    }
  }
}
