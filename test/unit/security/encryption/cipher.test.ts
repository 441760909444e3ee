// Tests that ciphertext decrypts only with its key and for its original owner and field.
import { randomBytes } from "node:crypto";
import { describe, expect, test } from "vitest";
import {
  isEncrypted,
  CiphertextAuthError,
  decryptText,
  encryptText,
} from "../../../../src/security/encryption/cipher.js";

const key = { id: "a1", secret: randomBytes(32) };
const location = { owner: "task 1", field: "data" };
const encrypt = (text: string) => encryptText(text, key, location, "whole");

test.each([
  ["nothing", ""],
  ["short text", '"Hello"'],
  ["long text", "ä€😀".repeat(1_000)],
])("text survives an encryption round trip: %s", (_, text) => {
  for (const mode of ["whole", "in-pieces"] as const) {
    const encrypted = encryptText(text, key, location, mode);

    expect(isEncrypted(encrypted)).toBe(true);
    expect(decryptText(encrypted, key, location)).toBe(text);
  }
});

test("ciphertext is not valid JSON, so the two cannot be confused", () => {
  expect(() => JSON.parse(encrypt('"Hello"')) as unknown).toThrow(SyntaxError);
  expect(isEncrypted(JSON.stringify(encrypt("x")))).toBe(false);
});

describe("decryption fails", () => {
  const other = { id: "a1", secret: randomBytes(32) };

  test.each([
    ["with a different key that has the same id", other, location],
    ["for another task", key, { ...location, owner: "task 2" }],
    ["for another field of the same task", key, { ...location, field: "result" }],
  ])("%s", (_, decryptionKey, decryptionLocation) => {
    expect(() => decryptText(encrypt('"Hello"'), decryptionKey, decryptionLocation)).toThrow(
      CiphertextAuthError,
    );
  });

  test("if any character is changed or the text is truncated", () => {
    const encrypted = encrypt('"Hello"');
    const payloadStart = encrypted.lastIndexOf(".") + 1;
    for (let index = payloadStart; index < encrypted.length - 1; index += 1) {
      const changed =
        encrypted.slice(0, index) +
        (encrypted[index] === "A" ? "B" : "A") +
        encrypted.slice(index + 1);
      expect(() => decryptText(changed, key, location)).toThrow(CiphertextAuthError);
    }
    expect(() => decryptText(encrypted.slice(0, -4), key, location)).toThrow(CiphertextAuthError);
  });

  test("if pieces are reordered", () => {
    const encrypted = encryptText("x".repeat(2_000), key, location, "in-pieces");
    const [head = "", id = "", first = "", second = "", third = "", ...rest] = encrypted.split(".");

    const swapped = [head, id, first, third, second, ...rest].join(".");
    expect(() => decryptText(swapped, key, location)).toThrow(CiphertextAuthError);
  });
});

test("truncated piecewise ciphertext decrypts up to the last whole character", () => {
  const text = "€".repeat(1_000);
  const encrypted = encryptText(text, key, location, "in-pieces");

  const lengths = [200, 1_024, 3_000].map((length) => {
    const decrypted = decryptText(encrypted.slice(0, length), key, location);
    expect(text.startsWith(decrypted)).toBe(true);
    return decrypted.length;
  });
  expect(lengths).toEqual([32, 192, 672]);
});

test("encryption is deterministic for one owner and field, and differs for another", () => {
  expect(encrypt("x")).toBe(encrypt("x"));
  expect(encrypt("x")).not.toBe(encryptText("x", key, { ...location, owner: "task 2" }, "whole"));
});
