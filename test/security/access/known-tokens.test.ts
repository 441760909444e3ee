import { readFileSync, statSync, writeFileSync } from "node:fs";
import { afterEach, beforeEach, describe, expect, test } from "vitest";
import { sessionFor } from "../../../src/security/access/access-token.js";
import { KnownTokens } from "../../../src/security/access/known-tokens.js";
import { changeTokenFile } from "../../../src/security/access/token-file.js";
import { TestTokens } from "../../support/tokens.js";

const DAY_MS = 86_400_000;
/** Long enough that only the test triggers a reload. */
const lookMs = 2 ** 30;

describe("known tokens", () => {
  let tokens: TestTokens;
  let known: KnownTokens;
  const told: string[] = [];
  const log = {
    info: (line: string) => told.push(line),
    warn: (line: string) => told.push(line),
  };

  beforeEach(() => {
    told.length = 0;
    tokens = new TestTokens();
    known = new KnownTokens({ file: tokens.file, log, lookMs });
  });

  afterEach(() => {
    known.close();
    tokens.remove();
  });

  test("identify the owner of a valid token and reject any other token", () => {
    const holder = known.holderOf(tokens.admin);
    const last = tokens.admin.at(-2) === "A" ? "B" : "A";
    const forged = tokens.admin.slice(0, -2) + last + tokens.admin.slice(-1);

    expect(holder).toEqual({ kind: "granted", name: "admin", grants: [{ role: "admin" }] });
    for (const other of [forged, "", "taskmesh_", "a".repeat(100_000), `${tokens.admin}\n`]) {
      expect(known.holderOf(other).kind).toBe("stranger");
    }
  });

  test("are stored as hashes in a file that only its owner can read", () => {
    const text = readFileSync(tokens.file, "utf8");

    expect(statSync(tokens.file).mode & 0o777).toBe(0o600);
    expect(text).not.toContain(tokens.admin.slice(-43));
    expect(text).toContain('"hash"');
  });

  test("are reloaded when the file changes", () => {
    const ada = tokens.add("ada", "read");
    const before = known.holderOf(ada);
    known.look();
    const after = known.holderOf(ada);
    tokens.drop("ada");
    known.look();

    expect([before.kind, after.kind, known.holderOf(ada).kind]).toEqual([
      "stranger",
      "granted",
      "stranger",
    ]);
    expect(told).toHaveLength(2);
  });

  test("are kept while the file is invalid, which is logged if it persists", () => {
    const text = readFileSync(tokens.file, "utf8");
    for (const broken of [text.slice(0, 100), "", '{"tokens":[{}]}']) {
      writeFileSync(tokens.file, broken);
      known.look();
      expect(known.trouble).toBeUndefined();
      known.look();
      expect(known.trouble).toContain("still in use");
      expect(known.holderOf(tokens.admin).kind).toBe("granted");
      writeFileSync(tokens.file, text);
      known.look();
      expect(known.trouble).toBeUndefined();
    }
    expect(told.filter((line) => line.includes("still in use"))).toHaveLength(3);
  });

  test("expire", () => {
    const ada = tokens.addUntil("ada", new Date(Date.now() + DAY_MS).toISOString(), "read");
    known.look();

    expect(known.holderOf(ada).kind).toBe("granted");
    expect(known.holderOf(ada, Date.now() + 2 * DAY_MS)).toEqual({
      kind: "stranger",
      reason: expect.stringContaining("expired on") as string,
    });
  });

  describe("a session", () => {
    test("is valid until it expires or its token is removed", () => {
      const begun = known.begin(tokens.admin, DAY_MS);
      const text = begun?.text ?? "";

      expect(known.holderOfSession(text)).toEqual(known.holderOf(tokens.admin));
      expect(known.holderOfSession(text, Date.now() + 2 * DAY_MS).kind).toBe("stranger");
      tokens.drop("admin");
      known.look();
      expect(known.holderOfSession(text).kind).toBe("stranger");
    });

    test("does not outlive its token and cannot be extended", () => {
      const expiresAt = new Date(Date.now() + DAY_MS).toISOString();
      const ada = tokens.addUntil("ada", expiresAt, "read");
      known.look();
      const begun = known.begin(ada, 9 * DAY_MS);
      const text = begun?.text ?? "";
      const longer = text.replace(/\.\d+\./, `.${Date.now() + 9 * DAY_MS}.`);

      expect(begun?.untilMs).toBe(Date.parse(expiresAt));
      expect(known.holderOfSession(text).kind).toBe("granted");
      expect(known.holderOfSession(longer).kind).toBe("stranger");
    });

    test("cannot be forged from the token file", () => {
      const text = readFileSync(tokens.file, "utf8");
      const [, id = ""] = /"id": "(\w+)"/.exec(text) ?? [];
      const [, hash = ""] = /"hash": "([\w-]+)"/.exec(text) ?? [];
      const forged = sessionFor(`taskmesh_${id}_${hash}`, Date.now() + DAY_MS);

      expect(known.holderOfSession(forged).kind).toBe("stranger");
      expect(known.begin(`taskmesh_${id}_${hash}`, DAY_MS)).toBeUndefined();
    });
  });
});

test("concurrent changes to the token file are rejected, not lost", () => {
  const tokens = new TestTokens();

  expect(() =>
    changeTokenFile(tokens.file, (before) => {
      tokens.add("ada", "read");
      return before;
    }),
  ).toThrow("another command is changing");
  tokens.add("ada", "read");
  tokens.remove();
});
