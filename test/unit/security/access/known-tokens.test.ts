import { readFileSync, statSync, writeFileSync } from "node:fs";
import { afterEach, beforeEach, describe, expect, test } from "vitest";
import { createSession } from "../../../../src/security/access/access-token.js";
import { KnownTokens } from "../../../../src/security/access/known-tokens.js";
import { readTokenFile, updateTokenFile } from "../../../../src/security/access/token-file.js";
import { tokenMessage } from "../../../../src/security/access/token-messages.js";
import { TestTokens } from "../../../support/tokens.js";

const DAY_MS = 86_400_000;
/** Long enough that only the test triggers a reload. */
const checkIntervalMs = 2 ** 30;

describe("known tokens", () => {
  let tokens: TestTokens;
  let knownTokens: KnownTokens;
  const logged: string[] = [];
  const log = {
    info: (line: string) => logged.push(line),
    warn: (line: string) => logged.push(line),
  };

  beforeEach(() => {
    logged.length = 0;
    tokens = new TestTokens();
    knownTokens = new KnownTokens({ file: tokens.file, log, checkIntervalMs });
  });

  afterEach(() => {
    knownTokens.close();
    tokens.remove();
  });

  test("identify the owner of a valid token and reject any other token", () => {
    const principal = knownTokens.principalOfToken(tokens.admin);
    const changedChar = tokens.admin.at(-2) === "A" ? "B" : "A";
    const forged = tokens.admin.slice(0, -2) + changedChar + tokens.admin.slice(-1);

    expect(principal).toEqual({ kind: "granted", name: "admin", grants: [{ role: "admin" }] });
    for (const other of [forged, "", "taskmesh_", "a".repeat(100_000), `${tokens.admin}\n`]) {
      expect(knownTokens.principalOfToken(other).kind).toBe("stranger");
    }
  });

  test("stay revoked if an older log lists them as added", () => {
    const token = tokens.add("leaked", "read");
    const added = readTokenFile(tokens.file).slice(-1).map(tokenMessage);
    const revokedIds = added.map(({ id }) => id);
    tokens.drop("leaked");
    knownTokens.set.apply({ index: 9, added: [], revokedIds, endedSessions: [] });

    knownTokens.set.apply({ index: 5, added, revokedIds: [], endedSessions: [] });

    expect(knownTokens.principalOfToken(token).kind).toBe("stranger");
    expect(knownTokens.set.unloggedIds).toEqual(revokedIds);
  });

  test("are stored as hashes in a file that only its owner can read", () => {
    const text = readFileSync(tokens.file, "utf8");

    expect(statSync(tokens.file).mode & 0o777).toBe(0o600);
    expect(text).not.toContain(tokens.admin.slice(-43));
    expect(text).toContain('"hash"');
  });

  test("are reloaded when the file changes", () => {
    const ada = tokens.add("ada", "read");
    const before = knownTokens.principalOfToken(ada);
    knownTokens.check();
    const after = knownTokens.principalOfToken(ada);
    tokens.drop("ada");
    knownTokens.check();

    expect([before.kind, after.kind, knownTokens.principalOfToken(ada).kind]).toEqual([
      "stranger",
      "granted",
      "stranger",
    ]);
    expect(logged).toHaveLength(2);
  });

  test("are kept while the file is invalid, which is logged if it persists", () => {
    const text = readFileSync(tokens.file, "utf8");
    for (const broken of [text.slice(0, 100), "", '{"tokens":[{}]}']) {
      writeFileSync(tokens.file, broken);
      knownTokens.check();
      expect(knownTokens.problem).toBeUndefined();
      knownTokens.check();
      expect(knownTokens.problem).toContain("still in use");
      expect(knownTokens.principalOfToken(tokens.admin).kind).toBe("granted");
      writeFileSync(tokens.file, text);
      knownTokens.check();
      expect(knownTokens.problem).toBeUndefined();
    }
    expect(logged.filter((line) => line.includes("still in use"))).toHaveLength(3);
  });

  test("expire", () => {
    const ada = tokens.addUntil("ada", new Date(Date.now() + DAY_MS).toISOString(), "read");
    knownTokens.check();

    expect(knownTokens.principalOfToken(ada).kind).toBe("granted");
    expect(knownTokens.principalOfToken(ada, Date.now() + 2 * DAY_MS)).toEqual({
      kind: "stranger",
      reason: expect.stringContaining("expired on") as string,
    });
  });

  describe("a session", () => {
    test("is valid until it expires or its token is removed", () => {
      const session = knownTokens.startSession(tokens.admin, DAY_MS);
      const text = session?.text ?? "";

      expect(knownTokens.principalOfSession(text)).toEqual(
        knownTokens.principalOfToken(tokens.admin),
      );
      expect(knownTokens.principalOfSession(text, Date.now() + 2 * DAY_MS).kind).toBe("stranger");
      tokens.drop("admin");
      knownTokens.check();
      expect(knownTokens.principalOfSession(text).kind).toBe("stranger");
    });

    test("does not outlive its token and cannot be extended", () => {
      const expiresAt = new Date(Date.now() + DAY_MS).toISOString();
      const ada = tokens.addUntil("ada", expiresAt, "read");
      knownTokens.check();
      const session = knownTokens.startSession(ada, 9 * DAY_MS);
      const text = session?.text ?? "";
      const extended = text.replace(/(?<=\.)\d+(?=\.)/, (untilMs) => `${Number(untilMs) + DAY_MS}`);

      expect(session?.untilMs).toBe(Date.parse(expiresAt));
      expect(knownTokens.principalOfSession(text).kind).toBe("granted");
      expect(knownTokens.principalOfSession(text, Date.parse(expiresAt)).kind).toBe("stranger");
      expect(knownTokens.principalOfSession(extended).kind).toBe("stranger");
    });

    test("cannot be forged from the token file", () => {
      const text = readFileSync(tokens.file, "utf8");
      const [, id = ""] = /"id": "(\w+)"/.exec(text) ?? [];
      const [, hash = ""] = /"hash": "([\w-]+)"/.exec(text) ?? [];
      const forged = createSession(`taskmesh_${id}_${hash}`, Date.now() + DAY_MS);

      expect(knownTokens.principalOfSession(forged).kind).toBe("stranger");
      expect(knownTokens.startSession(`taskmesh_${id}_${hash}`, DAY_MS)).toBeUndefined();
    });
  });
});

test("concurrent changes to the token file are rejected, not lost", () => {
  const tokens = new TestTokens();

  expect(() =>
    updateTokenFile(tokens.file, (before) => {
      tokens.add("ada", "read");
      return before;
    }),
  ).toThrow("another command is changing");
  tokens.add("ada", "read");
  tokens.remove();
});
