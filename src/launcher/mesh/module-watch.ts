// Watches a module and everything it imports for content changes.
import { createHash } from "node:crypto";
import { type FSWatcher, watch } from "node:fs";
import path from "node:path";
import { moduleFiles } from "./module-files.js";

/** Debounce delay, because editors write a file in several steps. */
const DEBOUNCE_MS = 100;
/** Polling interval, in case the system runs out of watches or misses an event. */
const POLL_MS = 2_000;

export class ModuleWatch {
  readonly #file: string;
  readonly #onChange: () => Promise<void>;
  /** Watches folders, not files, because editors replace a file when they save it. */
  readonly #watchers = new Map<string, FSWatcher | undefined>();
  #contentHash = "";
  #timer: NodeJS.Timeout | undefined;
  #isChecking = false;
  #isClosed = false;

  private constructor(file: string, onChange: () => Promise<void>) {
    this.#file = file;
    this.#onChange = onChange;
  }

  /**
   * @param file absolute path of the module
   * @param onChange called after each change, never concurrently; it must not reject
   */
  static async start(file: string, onChange: () => Promise<void>): Promise<ModuleWatch> {
    const module = new ModuleWatch(file, onChange);
    module.#contentHash = await module.#rescan();
    module.#scheduleCheck(POLL_MS);
    return module;
  }

  close(): void {
    this.#isClosed = true;
    clearTimeout(this.#timer);
    for (const watcher of this.#watchers.values()) watcher?.close();
  }

  #scheduleCheck(delayMs: number): void {
    if (this.#isClosed || this.#isChecking) return;
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => void this.#check(), delayMs);
  }

  async #check(): Promise<void> {
    this.#isChecking = true;
    const contentHash = await this.#rescan();
    if (contentHash !== this.#contentHash && !this.#isClosed) {
      this.#contentHash = contentHash;
      await this.#onChange();
    }
    this.#isChecking = false;
    this.#scheduleCheck(POLL_MS);
  }

  /** Rereads the module's files and returns a hash of their contents. */
  async #rescan(): Promise<string> {
    const files = await moduleFiles(this.#file);
    const hash = createHash("sha256");
    for (const [file, text] of files) hash.update(`${file}\0${text.length}\0${text}`);
    const folders = new Set([this.#file, ...files.keys()].map((file) => path.dirname(file)));
    for (const folder of folders) this.#watch(folder);
    return hash.digest("hex");
  }

  #watch(folder: string): void {
    if (this.#watchers.has(folder) || this.#isClosed) return;
    try {
      const watcher = watch(folder, () => this.#scheduleCheck(DEBOUNCE_MS));
      // Polling still detects changes.
      watcher.on("error", () => watcher.close());
      this.#watchers.set(folder, watcher);
    } catch {
      this.#watchers.set(folder, undefined);
    }
  }
}
