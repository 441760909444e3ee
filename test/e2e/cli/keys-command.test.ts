// Tests `taskmesh keys` as a child process.
import { mkdtempSync, rmSync, statSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { afterEach, beforeAll, beforeEach, expect, test } from "vitest";
import { updateKeyFile, newKey, readKeyFile } from "../../../src/security/encryption/key-file.js";
import { buildCli, cli } from "../../support/built-cli.js";

let folder: string;
let file: string;

beforeAll(() => buildCli(), 120_000);
beforeEach(() => {
  folder = mkdtempSync(path.join(tmpdir(), "taskmesh-keys-"));
  file = path.join(folder, "keys.json");
});
afterEach(() => rmSync(folder, { recursive: true, force: true }));

const keys = (...args: readonly string[]) => cli(["keys", ...args, "--file", file]);
const storedKeyIds = (): readonly string[] => readKeyFile(file).map(({ id }) => id);

test("creates a key, adds a standby key and switches to it", async () => {
  const created = await keys("new");
  const first = created.stdout.trim();
  const second = (await keys("new", "--standby")).stdout.trim();

  expect(created.stderr).toContain(`TASKMESH_ENCRYPTION_KEYS_FILE=${file}`);
  expect(statSync(file).mode & 0o777).toBe(0o600);
  expect(storedKeyIds()).toEqual([first, second]);
  expect((await keys("use", second)).code).toBe(0);
  expect(storedKeyIds()).toEqual([second, first]);
});

test("lists and removes keys, but never removes the active key", async () => {
  updateKeyFile(file, () => ["a1", "b2"].map((id) => ({ ...newKey(0), id })));
  const [listed, first] = await Promise.all([keys("list", "--json"), keys("remove", "a1")]);
  const [second, unknownKeyResult] = [await keys("remove", "b2"), await keys("use", "c3")];

  expect(JSON.parse(listed.stdout)).toMatchObject({
    keys: [
      { id: "a1", encrypts: true },
      { id: "b2", encrypts: false },
    ],
  });
  expect([first.code, second.code, unknownKeyResult.code]).toEqual([1, 0, 1]);
  expect(first.stderr).toContain("a1 is the active encryption key");
  expect(unknownKeyResult.stderr).toContain("has no key c3");
  expect(storedKeyIds()).toEqual(["a1"]);
});
