// Holds this node's current encryption keys and reports any that it lacks.
import { type FileLog, WatchedFile } from "../access/secret-files.js";
import { readKeyFile, encryptionKeyOf } from "./key-file.js";
import type { EncryptionKey } from "./cipher.js";
import type { KeyProvider } from "./keyring.js";

/** Minimum interval between file checks for an unknown key, which may have just been added. */
const MIN_RELOAD_INTERVAL_MS = 500;
/** Maximum number of missing keys, and of logged reasons, to remember. */
const MAX_REMEMBERED = 100;

export interface NodeKeysOptions {
  /** `encryption.keysFile`. If undefined, this node encrypts nothing. */
  readonly file: string | undefined;
  readonly log: FileLog;
}

export class NodeKeys implements KeyProvider {
  readonly #file: WatchedFile<ReadonlyMap<string, EncryptionKey>> | undefined;
  readonly #log: FileLog;
  readonly #missing = new Set<string>();
  readonly #loggedReasons = new Set<string>();
  readonly #listeners = new Set<() => void>();
  #reportedProblem: string | undefined;
  #reloadedAtMs = Number.NEGATIVE_INFINITY;

  /** @throws AccessError if the file cannot be used */
  constructor({ file, log }: NodeKeysOptions) {
    this.#log = log;
    this.#file = file === undefined ? undefined : new WatchedFile({ file, read: loadKeys, log });
    this.#file?.onPoll(() => this.#notifyIfProblemChanged());
  }

  get activeKey(): EncryptionKey | undefined {
    return this.#file?.current.values().next().value;
  }

  find(id: string): EncryptionKey | undefined {
    const key = this.#file?.current.get(id) ?? this.#reloadAndFind(id);
    if (key !== undefined || this.#missing.has(id) || this.#missing.size >= MAX_REMEMBERED)
      return key;
    this.#missing.add(id);
    this.#notifyIfProblemChanged();
    return undefined;
  }

  /** Logs each reason once. */
  reportFailure(reason: string): void {
    if (this.#loggedReasons.has(reason) || this.#loggedReasons.size >= MAX_REMEMBERED) return;
    this.#loggedReasons.add(reason);
    this.#log.warn(`cannot decrypt a task field: ${reason}`);
  }

  /** A problem that an operator must fix, if any. */
  get problem(): string | undefined {
    const missing = [...this.#missing].filter((id) => this.#file?.current.has(id) !== true);
    const remedy = "give every node the same encryption.keysFile";
    if (missing.length > 0) {
      return `some tasks are encrypted with ${missing.join(", ")}, which this node does not have: ${remedy}`;
    }
    return this.#file?.problem;
  }

  /** Calls `listener` whenever `problem` has changed. */
  onProblem(listener: () => void): void {
    this.#listeners.add(listener);
  }

  /** Stops watching the file. */
  close(): void {
    this.#file?.close();
    this.#listeners.clear();
  }

  #reloadAndFind(id: string): EncryptionKey | undefined {
    const nowMs = performance.now();
    if (this.#file === undefined || nowMs - this.#reloadedAtMs < MIN_RELOAD_INTERVAL_MS)
      return undefined;
    this.#reloadedAtMs = nowMs;
    this.#file.poll();
    return this.#file.current.get(id);
  }

  #notifyIfProblemChanged(): void {
    const { problem } = this;
    if (problem === this.#reportedProblem) return;
    this.#reportedProblem = problem;
    for (const listener of this.#listeners) listener();
  }
}

/** Keeps the order of the file. */
function loadKeys(file: string): ReadonlyMap<string, EncryptionKey> {
  return new Map(readKeyFile(file).map((stored) => [stored.id, encryptionKeyOf(stored)]));
}
