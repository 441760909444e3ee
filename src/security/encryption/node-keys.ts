// The keys of this node, as its file has them now, and what is told of those that it lacks.
import { type FileLog, WatchedFile } from "../access/secret-files.js";
import { readKeyFile, sealingKeyOf } from "./key-file.js";
import type { SealingKey } from "./sealed-text.js";
import type { KeyRing } from "./seals.js";

/** A key that is not known may have come into the file a moment ago: so often that is looked for. */
const LOOK_AGAIN_MS = 500;
/** Keys that are missing, and reasons that are told, of which note is taken. */
const MAX_NOTED = 100;

export interface NodeKeysOptions {
  /** `encryption.keysFile`; undefined: nothing is sealed here. */
  readonly file: string | undefined;
  readonly log: FileLog;
}

export class NodeKeys implements KeyRing {
  readonly #file: WatchedFile<ReadonlyMap<string, SealingKey>> | undefined;
  readonly #log: FileLog;
  readonly #missing = new Set<string>();
  readonly #told = new Set<string>();
  readonly #listeners = new Set<() => void>();
  /** Of the last submission, where its leader has kept it as it is: the leader's term. */
  #plainTerm: number | undefined;
  #troubleTold: string | undefined;
  #lookedAtMs = Number.NEGATIVE_INFINITY;

  /** @throws AccessError where the file cannot be used */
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

  /** Each reason is told once. */
  failed(reason: string): void {
    if (this.#told.has(reason) || this.#told.size >= MAX_NOTED) return;
    this.#told.add(reason);
    this.#log.warn(`cannot decrypt a task field: ${reason}`);
  }

  /**
   * An entry of the log was applied that a leader of this term has made.
   * @param isSealed whether the task that it submits is; undefined where it submits none
   */
  saw(term: number, isSealed: boolean | undefined): void {
    const isPlain = this.sealing !== undefined && isSealed === false;
    if (isPlain) this.#plainTerm = term;
    else if (isSealed === true || term !== this.#plainTerm) this.#plainTerm = undefined;
    this.#tell();
  }

  /** What somebody has to mend, in words; undefined while all is well. */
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

  /** Looks at the file no more. */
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

/** In the order of the file. */
function keysIn(file: string): ReadonlyMap<string, SealingKey> {
  return new Map(readKeyFile(file).map((kept) => [kept.id, sealingKeyOf(kept)]));
}
