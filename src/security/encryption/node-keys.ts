// Holds this node's current encryption keys and reports any that it lacks.
import { type FileLog, WatchedFile } from "../access/secret-files.js";
import { readKeyFile, sealingKeyOf } from "./key-file.js";
import type { SealingKey } from "./sealed-text.js";
import type { KeyRing } from "./seals.js";

/** Minimum interval between file checks for an unknown key, which may have just been added. */
const LOOK_AGAIN_MS = 500;
/** Maximum number of missing keys, and of logged reasons, to remember. */
const MAX_NOTED = 100;

export interface NodeKeysOptions {
  /** `encryption.keysFile`. If undefined, this node encrypts nothing. */
  readonly file: string | undefined;
  readonly log: FileLog;
}

export class NodeKeys implements KeyRing {
  readonly #file: WatchedFile<ReadonlyMap<string, SealingKey>> | undefined;
  readonly #log: FileLog;
  readonly #missing = new Set<string>();
  readonly #told = new Set<string>();
  readonly #listeners = new Set<() => void>();
  /** The leader's term, if it stored the last submission unencrypted. */
  #plainTerm: number | undefined;
  #troubleTold: string | undefined;
  #lookedAtMs = Number.NEGATIVE_INFINITY;

  /** @throws AccessError if the file cannot be used */
  constructor({ file, log }: NodeKeysOptions) {
    this.#log = log;
    this.#file = file === undefined ? undefined : new WatchedFile({ file, read: keysIn, log });
    this.#file?.onLook(() => this.#tell());
  }

  get sealing(): SealingKey | undefined {
    return this.#file?.current.values().next().value;
  }

  find(id: string): SealingKey | undefined {
    const key = this.#file?.current.get(id) ?? this.#lookedFor(id);
    if (key !== undefined || this.#missing.has(id) || this.#missing.size >= MAX_NOTED) return key;
    this.#missing.add(id);
    this.#tell();
    return undefined;
  }

  /** Logs each reason once. */
  failed(reason: string): void {
    if (this.#told.has(reason) || this.#told.size >= MAX_NOTED) return;
    this.#told.add(reason);
    this.#log.warn(`cannot decrypt a task field: ${reason}`);
  }

  /**
   * Records an applied entry from the leader of `term`.
   * @param isSealed whether its submitted task is encrypted, or undefined if it submits none
   */
  saw(term: number, isSealed: boolean | undefined): void {
    const isPlain = this.sealing !== undefined && isSealed === false;
    if (isPlain) this.#plainTerm = term;
    else if (isSealed === true || term !== this.#plainTerm) this.#plainTerm = undefined;
    this.#tell();
  }

  /** A problem that an operator must fix, if any. */
  get trouble(): string | undefined {
    const missing = [...this.#missing].filter((id) => this.#file?.current.has(id) !== true);
    const remedy = "give every node the same encryption.keysFile";
    if (missing.length > 0) {
      return `some tasks are encrypted with ${missing.join(", ")}, which this node does not have: ${remedy}`;
    }
    if (this.#plainTerm === undefined) return this.#file?.trouble;
    return `the leader has no keys and stores tasks unencrypted: ${remedy}`;
  }

  /** Calls `listener` whenever `trouble` has changed. */
  onTrouble(listener: () => void): void {
    this.#listeners.add(listener);
  }

  /** Stops watching the file. */
  close(): void {
    this.#file?.close();
    this.#listeners.clear();
  }

  #lookedFor(id: string): SealingKey | undefined {
    const nowMs = performance.now();
    if (this.#file === undefined || nowMs - this.#lookedAtMs < LOOK_AGAIN_MS) return undefined;
    this.#lookedAtMs = nowMs;
    this.#file.look();
    return this.#file.current.get(id);
  }

  #tell(): void {
    const { trouble } = this;
    if (trouble === this.#troubleTold) return;
    this.#troubleTold = trouble;
    for (const listener of this.#listeners) listener();
  }
}

/** Keeps the order of the file. */
function keysIn(file: string): ReadonlyMap<string, SealingKey> {
  return new Map(readKeyFile(file).map((kept) => [kept.id, sealingKeyOf(kept)]));
}
