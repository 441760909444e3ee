// Tests a node's keyring: the first key encrypts, every key decrypts, and a changed file takes effect
// immediately.
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { afterEach, beforeEach, expect, test } from "vitest";
import { changeKeyFile, newKey } from "../../../src/security/encryption/key-file.js";
import { NodeKeys } from "../../../src/security/encryption/node-keys.js";
import { CannotOpen, Seals } from "../../../src/security/encryption/seals.js";

const place = { owner: "task 1", field: "data" };
const opened: NodeKeys[] = [];
let folder: string;
let file: string;
let log: string[];

beforeEach(() => {
  folder = mkdtempSync(path.join(tmpdir(), "taskmesh-keys-"));
  file = path.join(folder, "keys.json");
  log = [];
});
afterEach(() => {
  for (const keys of opened.splice(0)) keys.close();
  rmSync(folder, { recursive: true, force: true });
});

function rotate(): string {
  const key = newKey(0);
  changeKeyFile(file, (keys) => [key, ...keys]);
  return key.id;
}

function nodeWith(keysFile: string | undefined) {
  const note = (line: string): number => log.push(line);
  const keys = new NodeKeys({ file: keysFile, log: { info: note, warn: note } });
  opened.push(keys);
  return { keys, seals: new Seals(keys) };
}

test("old and new data decrypt after a rotation, even on a node that has not reloaded yet", () => {
  const first = rotate();
  const [one, other] = [nodeWith(file), nodeWith(file)];
  const old = one.seals.seal('"old"', place);
  const second = rotate();
  one.keys.find("looks");
  const fresh = one.seals.seal('"new"', place);

  expect([old.includes(first), fresh.includes(second)]).toEqual([true, true]);
  expect(one.seals.open(old, place)).toBe('"old"');
  expect(other.seals.open(fresh, place)).toBe('"new"');
  expect(other.keys.trouble).toBeUndefined();
});

test("a node reports a missing key once, by id", () => {
  const id = rotate();
  const sealed = nodeWith(file).seals.seal('"x"', place);
  const { keys, seals } = nodeWith(undefined);
  let told = 0;
  keys.onTrouble(() => (told += 1));

  for (let time = 0; time < 3; time += 1) {
    expect(() => seals.open(sealed, place)).toThrow(CannotOpen);
  }
  expect(keys.trouble).toContain(id);
  expect(told).toBe(1);
  expect(log).toEqual([expect.stringContaining(`the key ${id}`)]);
});

test("without keys, text stays plain and cannot pass for ciphertext", () => {
  rotate();
  const sealed = nodeWith(file).seals.sealWords("x", place);
  const { seals } = nodeWith(undefined);

  expect(seals.seal('"x"', place)).toBe('"x"');
  const forged = seals.sealWords(sealed, place);
  expect(seals.open(forged, place)).toBe(sealed.slice(1));
});

test("text that looks like ciphertext is encrypted like any other", () => {
  rotate();
  const { seals } = nodeWith(file);
  const sealed = seals.sealWords("x", place);

  expect(seals.open(seals.sealWords(sealed, place), place)).toBe(sealed);
});

test.each([
  ["no JSON", "{", /is not valid JSON/],
  ["no key", '{"keys":[]}', /keys/],
  ["a short key", '{"keys":[{"id":"a","secret":"AAAA"}]}', /32 bytes/],
])("a file with %s is rejected", (_, content, words) => {
  writeFileSync(file, content);

  expect(() => nodeWith(file)).toThrow(words);
});
