// Tests a node's keyring: the first key encrypts, every key decrypts, and a changed file takes effect
// immediately.
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { afterEach, beforeEach, expect, test } from "vitest";
import { updateKeyFile, newKey } from "../../../../src/security/encryption/key-file.js";
import { NodeKeys } from "../../../../src/security/encryption/node-keys.js";
import { DecryptionError, Keyring } from "../../../../src/security/encryption/keyring.js";

const location = { owner: "task 1", field: "data" };
const createdKeys: NodeKeys[] = [];
let folder: string;
let file: string;
let log: string[];

beforeEach(() => {
  folder = mkdtempSync(path.join(tmpdir(), "taskmesh-keys-"));
  file = path.join(folder, "keys.json");
  log = [];
});
afterEach(() => {
  for (const keys of createdKeys.splice(0)) keys.close();
  rmSync(folder, { recursive: true, force: true });
});

function rotate(): string {
  const key = newKey(0);
  updateKeyFile(file, (keys) => [key, ...keys]);
  return key.id;
}

function nodeWith(keysFile: string | undefined) {
  const record = (line: string): number => log.push(line);
  const keys = new NodeKeys({ file: keysFile, log: { info: record, warn: record } });
  createdKeys.push(keys);
  return { keys, keyring: new Keyring(keys) };
}

test("old and new data decrypt after a rotation, even on a node that has not reloaded yet", () => {
  const first = rotate();
  const [one, other] = [nodeWith(file), nodeWith(file)];
  const old = one.keyring.encrypt('"old"', location);
  const second = rotate();
  one.keys.find("looks");
  const fresh = one.keyring.encrypt('"new"', location);

  expect([old.includes(first), fresh.includes(second)]).toEqual([true, true]);
  expect(one.keyring.decrypt(old, location)).toBe('"old"');
  expect(other.keyring.decrypt(fresh, location)).toBe('"new"');
  expect(other.keys.problem).toBeUndefined();
});

test("a node reports a missing key once, by id", () => {
  const id = rotate();
  const encrypted = nodeWith(file).keyring.encrypt('"x"', location);
  const { keys, keyring } = nodeWith(undefined);
  let reports = 0;
  keys.onProblem(() => (reports += 1));

  for (let attempt = 0; attempt < 3; attempt += 1) {
    expect(() => keyring.decrypt(encrypted, location)).toThrow(DecryptionError);
  }
  expect(keys.problem).toContain(id);
  expect(reports).toBe(1);
  expect(log).toEqual([expect.stringContaining(`the key ${id}`)]);
});

test("without keys, text stays unencrypted and cannot be mistaken for ciphertext", () => {
  rotate();
  const encrypted = nodeWith(file).keyring.encryptFreeText("x", location);
  const { keyring } = nodeWith(undefined);

  expect(keyring.encrypt('"x"', location)).toBe('"x"');
  const forged = keyring.encryptFreeText(encrypted, location);
  expect(keyring.decrypt(forged, location)).toBe(encrypted.slice(1));
});

test("text that looks like ciphertext is encrypted like any other", () => {
  rotate();
  const { keyring } = nodeWith(file);
  const encrypted = keyring.encryptFreeText("x", location);

  expect(keyring.decrypt(keyring.encryptFreeText(encrypted, location), location)).toBe(encrypted);
});

test.each([
  ["no JSON", "{", /is not valid JSON/],
  ["no key", '{"keys":[]}', /keys/],
  ["a short key", '{"keys":[{"id":"a","secret":"AAAA"}]}', /32 bytes/],
])("a file with %s is rejected", (_, content, message) => {
  writeFileSync(file, content);

  expect(() => nodeWith(file)).toThrow(message);
});
