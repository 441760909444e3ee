// Reads and writes the encryption key file, which `taskmesh keys` manages. The first key encrypts, and all keys
// decrypt.
import { randomBytes } from "node:crypto";
import { z } from "zod";
import { AccessError, isMissing, replaceFile } from "../access/secret-files.js";
import { optionalTimestamp, readSmallFile, parseFile } from "../access/token-file.js";
import type { EncryptionKey } from "./cipher.js";

const MAX_KEYS = 100;
const MAX_FILE_BYTES = 65_536;
const SECRET_BYTES = 32;
const ID_BYTES = 4;

const storedKey = z.strictObject({
  id: z.string().regex(/^[a-z0-9]{1,16}$/, "must be 1 to 16 characters from a-z and 0-9"),
  secret: z
    .base64()
    .refine(
      (text) => Buffer.from(text, "base64").length === SECRET_BYTES,
      `must be ${SECRET_BYTES} bytes in base64`,
    ),
  createdAt: optionalTimestamp,
});

const keyFile = z.strictObject({ keys: z.array(storedKey).min(1).max(MAX_KEYS) });

/** A stored key. */
export type StoredKey = Readonly<z.infer<typeof storedKey>>;

/** @throws AccessError if the file is missing, unreadable or not in the format of `taskmesh keys` */
export function readKeyFile(file: string): readonly StoredKey[] {
  const text = readSmallFile(file, MAX_FILE_BYTES, 'create it with "taskmesh keys new"');
  const data = parseFile(file, text, keyFile);
  const ids = data.keys.map(({ id }) => id);
  const duplicate = ids.find((id, index) => ids.indexOf(id) !== index);
  if (duplicate !== undefined) throw new AccessError(`${file} has a duplicate key ${duplicate}`);
  return data.keys;
}

export function encryptionKeyOf({ id, secret }: StoredKey): EncryptionKey {
  return { id, secret: Buffer.from(secret, "base64") };
}

export function newKey(nowMs: number): StoredKey {
  return {
    id: randomBytes(ID_BYTES).toString("hex"),
    secret: randomBytes(SECRET_BYTES).toString("base64"),
    createdAt: new Date(nowMs).toISOString(),
  };
}

/**
 * Updates the file atomically.
 * @throws AccessError, or whatever `change` throws
 */
export function updateKeyFile(
  file: string,
  change: (keys: readonly StoredKey[]) => readonly StoredKey[],
): void {
  replaceFile(file, () => {
    const keys = change(isMissing(file) ? [] : readKeyFile(file));
    if (keys.length > MAX_KEYS) throw new AccessError(`at most ${MAX_KEYS} keys are allowed`);
    return `${JSON.stringify({ keys }, null, 2)}\n`;
  });
}
