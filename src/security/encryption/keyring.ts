// Encrypts and decrypts strings with a node's keys, and explains decryption failures.
import {
  isEncrypted,
  keyIdOf,
  CiphertextAuthError,
  decryptText,
  CIPHERTEXT_PREFIX,
  encryptText,
} from "./cipher.js";
import type { EncryptionContext, EncryptionKey } from "./cipher.js";

/** The keys of a node. */
export interface KeyProvider {
  /** The key that encrypts. If undefined, values are stored as plaintext. */
  readonly activeKey: EncryptionKey | undefined;
  /** Undefined if the node lacks the key. */
  find(id: string): EncryptionKey | undefined;
  /** Called with the reason for a decryption failure. */
  reportFailure(reason: string): void;
}

/** Thrown if a value cannot be decrypted. The message gives the reason and the remedy. */
export class DecryptionError extends Error {
  // Differs from the class name, because users see it in stored task errors.
  override readonly name = "CannotOpen";
}

export class Keyring {
  readonly #keys: KeyProvider;

  constructor(keys: KeyProvider) {
    this.#keys = keys;
  }

  /** Whether new values are encrypted. */
  get isEnabled(): boolean {
    return this.#keys.activeKey !== undefined;
  }

  /**
   * Encrypts a value, unless it is already encrypted.
   * @param text JSON text, or text without control characters. Use `encryptFreeText` for any other.
   */
  encrypt(text: string, context: EncryptionContext): string {
    const { activeKey } = this.#keys;
    if (activeKey === undefined || text === "" || isEncrypted(text)) return text;
    return encryptText(text, activeKey, context, "whole");
  }

  /** Encrypts arbitrary text that may be truncated later. */
  encryptFreeText(text: string, context: EncryptionContext): string {
    const { activeKey } = this.#keys;
    if (text === "") return text;
    if (activeKey !== undefined) return encryptText(text, activeKey, context, "in-pieces");
    // Plaintext must not be mistaken for ciphertext.
    return isEncrypted(text) ? text.replaceAll(CIPHERTEXT_PREFIX, "") : text;
  }

  /**
   * Decrypts a value. Returns plaintext unchanged.
   * @throws DecryptionError
   */
  decrypt(text: string, context: EncryptionContext): string {
    if (!isEncrypted(text)) return text;
    const id = keyIdOf(text);
    const key = this.#keys.find(id);
    if (key === undefined) {
      const remedy = "give every node the same encryption.keysFile";
      throw this.#decryptionError(
        `encrypted with the key ${id}, which this node does not have: ${remedy}`,
      );
    }
    const { field, otherOwners = [] } = context;
    for (const owner of [context.owner, ...otherOwners]) {
      try {
        return decryptText(text, key, { owner, field });
      } catch (error) {
        if (!(error instanceof CiphertextAuthError)) throw error;
      }
    }
    throw this.#decryptionError(
      `${field} of ${context.owner} was modified after it was encrypted with the key ${id}`,
    );
  }

  #decryptionError(reason: string): DecryptionError {
    this.#keys.reportFailure(reason);
    return new DecryptionError(reason);
  }
}

/** For callers without keys. Encrypts nothing and cannot decrypt. */
export const EMPTY_KEYRING = new Keyring({
  activeKey: undefined,
  find: () => undefined,
  reportFailure: () => undefined,
});
