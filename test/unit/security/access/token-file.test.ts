// Token and key files that were edited by hand or written by another tool.
import { readFileSync, writeFileSync } from "node:fs";
import { afterAll, expect, test } from "vitest";
import { type StoredToken, readTokenFile } from "../../../../src/security/access/token-file.js";
import { newKey, readKeyFile } from "../../../../src/security/encryption/key-file.js";
import { TestTokens } from "../../../support/tokens.js";

const tokens = new TestTokens();
const file = `${tokens.file}.edited`;
afterAll(() => tokens.remove());

function readWith(fields: object): StoredToken | undefined {
  const [token] = readTokenFile(tokens.file);
  writeFileSync(file, JSON.stringify({ tokens: [{ ...token, ...fields }] }));
  return readTokenFile(file)[0];
}

test.for([
  "2030-01-31T13:00:00+01:00",
  "2030-01-31T06:30:00-0530",
  "2030-01-31 12:00:00.000000+00",
  "2030-01-31t12:00z",
])("%s is read as noon UTC", (text) => {
  const noon = "2030-01-31T12:00:00.000Z";
  expect(readWith({ createdAt: text, expiresAt: text })).toMatchObject({
    createdAt: noon,
    expiresAt: noon,
  });

  writeFileSync(file, JSON.stringify({ keys: [{ ...newKey(0), createdAt: text }] }));
  expect(readKeyFile(file)[0]?.createdAt).toBe(noon);
});

test("null means no expiry", () => {
  expect(readWith({ expiresAt: null })).toHaveProperty("expiresAt", undefined);
});

test("Go's zero time is accepted", () => {
  expect(readWith({ createdAt: "0001-01-01T00:00:00Z" })?.createdAt).toBe("0001-01-01T00:00:00Z");
});

test.for(["2030-01-31T12:00:00", "2030-01-31", 1_896_091_200])("%s is rejected", (expiresAt) => {
  expect(() => readWith({ expiresAt })).toThrow(/tokens\.0\.expiresAt .*time zone/);
});

test("a byte order mark is ignored", () => {
  writeFileSync(file, `\uFEFF${readFileSync(tokens.file, "utf8")}`);

  expect(readTokenFile(file)).toEqual(readTokenFile(tokens.file));
});
