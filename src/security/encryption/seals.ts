// Seals and opens texts with the keys that a node has, and says in words why one does not open.
import { isSealed, keyIdOf, NotGenuine, openText, SEAL, sealText } from "./sealed-text.js";
import type { Place, SealingKey } from "./sealed-text.js";

/** The keys of a node. */
export interface KeyRing {
  /** The one that seals; undefined: texts stay as they are. */
  readonly sealing: SealingKey | undefined;
  /** Undefined where the node does not have it. */
  find(id: string): SealingKey | undefined;
  /** Told why a text did not open. */
  failed(reason: string): void;
}

/** Thrown where a text cannot be opened; the message says why, and what to do. */
export class CannotOpen extends Error {
  override readonly name = "CannotOpen";
}

export class Seals {
  readonly #keys: KeyRing;

  constructor(keys: KeyRing) {
    this.#keys = keys;
  }

  /** Whether new texts are sealed. */
  get isOn(): boolean {
    return this.#keys.sealing !== undefined;
  }

  /**
   * What is sealed already stays as it is.
   * @param text JSON text, or one without control characters; any other is for `sealWords`
   */
  seal(text: string, place: Place): string {
    const { sealing } = this.#keys;
    if (sealing === undefined || text === "" || isSealed(text)) return text;
    return sealText(text, sealing, place, "whole");
  }

  /** Seals what may be any text, and may be cut later. */
  sealWords(text: string, place: Place): string {
    const { sealing } = this.#keys;
    if (text === "") return text;
    if (sealing !== undefined) return sealText(text, sealing, place, "in-pieces");
    // Nobody may take it for a sealed one.
    return isSealed(text) ? text.replaceAll(SEAL, "") : text;
  }

  /** A text that is not sealed stays as it is. @throws CannotOpen */
  open(text: string, place: Place): string {
    if (!isSealed(text)) return text;
    const id = keyIdOf(text);
    const key = this.#keys.find(id);
    if (key === undefined) {
      const remedy = "give every node the same encryption.keysFile";
      throw this.#cannotOpen(
        `encrypted with the key ${id}, which this node does not have: ${remedy}`,
      );
    }
    try {
      return openText(text, key, place);
    } catch (error) {
      if (!(error instanceof NotGenuine)) throw error;
      const what = `${place.field} of ${place.owner}`;
      throw this.#cannotOpen(`${what} was modified after it was encrypted with the key ${id}`);
    }
  }

  #cannotOpen(reason: string): CannotOpen {
    this.#keys.failed(reason);
    return new CannotOpen(reason);
  }
}

/** Of whoever has no keys: seals nothing, and opens nothing that is sealed. */
export const NO_SEALS = new Seals({
  sealing: undefined,
  find: () => undefined,
  failed: () => undefined,
});
