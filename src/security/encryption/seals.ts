// Encrypts and decrypts strings with a node's keys, and explains decryption failures.
import { isSealed, keyIdOf, NotGenuine, openText, SEAL, sealText } from "./sealed-text.js";
import type { Place, SealingKey } from "./sealed-text.js";

/** The keys of a node. */
export interface KeyRing {
  /** The key that encrypts. If undefined, values are stored as plaintext. */
  readonly sealing: SealingKey | undefined;
  /** Undefined if the node lacks the key. */
  find(id: string): SealingKey | undefined;
  /** Called with the reason for a decryption failure. */
  failed(reason: string): void;
}

/** Thrown if a value cannot be decrypted. The message gives the reason and the remedy. */
export class CannotOpen extends Error {
  override readonly name = "CannotOpen";
}

export class Seals {
  readonly #keys: KeyRing;

  constructor(keys: KeyRing) {
    this.#keys = keys;
  }

  /** Whether new values are encrypted. */
  get isOn(): boolean {
    return this.#keys.sealing !== undefined;
  }

  /**
   * Encrypts a value, unless it is already encrypted.
   * @param text JSON text, or text without control characters. Use `sealWords` for any other.
   */
  seal(text: string, place: Place): string {
    const { sealing } = this.#keys;
    if (sealing === undefined || text === "" || isSealed(text)) return text;
    return sealText(text, sealing, place, "whole");
  }

  /** Encrypts arbitrary text that may be truncated later. */
  sealWords(text: string, place: Place): string {
    const { sealing } = this.#keys;
    if (text === "") return text;
    if (sealing !== undefined) return sealText(text, sealing, place, "in-pieces");
    // Plaintext must not be mistaken for ciphertext.
    return isSealed(text) ? text.replaceAll(SEAL, "") : text;
  }

  /**
   * Decrypts a value. Returns plaintext unchanged.
   * @throws CannotOpen
   */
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

/** For callers without keys. Encrypts nothing and cannot decrypt. */
export const NO_SEALS = new Seals({
  sealing: undefined,
  find: () => undefined,
  failed: () => undefined,
});
