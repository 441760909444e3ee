import { copyFileSync, readFileSync, writeFileSync } from "node:fs";
import { afterEach, beforeEach, describe, expect, test } from "vitest";
import type { Span } from "../../../src/security/tls/authority.js";
import { CertificateWatch } from "../../../src/security/tls/certificate-watch.js";
import { TestCertificates } from "../../support/certificates.js";

const NODE = { role: "node", id: "n1" } as const;
const DAY_MS = 86_400_000;
/** Long enough that only the test triggers a reload. */
const lookMs = 2 ** 30;

const span = (fromDays: number, toDays: number): Span => {
  const nowMs = Date.now();
  return { fromMs: nowMs + fromDays * DAY_MS, toMs: nowMs + toDays * DAY_MS };
};

describe("the certificate of a process", () => {
  let certificates: TestCertificates;
  const told: string[] = [];
  const log = {
    info: (line: string) => told.push(line),
    warn: (line: string) => told.push(line),
    error: (line: string) => told.push(line),
  };

  beforeEach(async () => {
    told.length = 0;
    certificates = await TestCertificates.create("shop", [NODE]);
  });

  afterEach(() => certificates.remove());

  const watch = (holder: ConstructorParameters<typeof CertificateWatch>[0]["holder"] = NODE) => {
    const files = certificates.filesOf(holder);
    return new CertificateWatch({ mesh: "shop", holder, files, log, lookMs });
  };

  test("is reloaded when its files change, which is logged once", async () => {
    const watched = watch();
    const before = watched.current;
    let changes = 0;
    watched.onChange(() => (changes += 1));

    watched.look();
    await certificates.issue(NODE);
    watched.look();
    watched.look();

    expect(changes).toBe(1);
    expect(watched.current.fingerprint).not.toBe(before.fingerprint);
    expect(told).toEqual([expect.stringContaining("reloaded ")]);
  });

  test("is kept while the files do not match, which is reported if it persists", async () => {
    const watched = watch();
    const before = watched.current;
    const { certificate, key } = certificates.filesOf(NODE);
    const oldKey = readFileSync(key);

    await certificates.issue(NODE);
    const newKey = readFileSync(key);
    writeFileSync(key, oldKey);
    watched.look();
    expect(watched.trouble).toBeUndefined();
    watched.look();

    expect(watched.current).toBe(before);
    expect(watched.trouble).toContain(`${key} is not the key of ${certificate}`);

    writeFileSync(key, newKey);
    watched.look();

    expect(watched.trouble).toBeUndefined();
    expect(watched.current).not.toBe(before);
  });

  test.each([
    ["is empty", (file: string) => writeFileSync(file, ""), "contains no valid PEM certificate"],
    [
      "is truncated",
      (file: string) => writeFileSync(file, readFileSync(file, "utf8").slice(0, 200)),
      "contains no valid PEM certificate",
    ],
  ])("is rejected at startup if it %s", (_what, spoil, words) => {
    spoil(certificates.filesOf(NODE).certificate);

    expect(() => watch()).toThrow(words);
  });

  test("is rejected if it belongs to another node, mesh or CA", async () => {
    const other = await TestCertificates.create("shop", [NODE]);
    const files = certificates.filesOf(NODE);
    await certificates.issue({ role: "node", id: "n2" });
    const ofN2 = certificates.filesOf({ role: "node", id: "n2" });

    expect(() => new CertificateWatch({ mesh: "shop", holder: NODE, files: ofN2 })).toThrow(
      "is the certificate of node n2 of mesh shop, not of node n1 of mesh shop",
    );
    expect(() => new CertificateWatch({ mesh: "bank", holder: NODE, files })).toThrow(
      'not of node n1 of mesh bank: create it with "taskmesh certs node n1 --config <file>", using a config with "mesh": "bank"',
    );
    copyFileSync(other.filesOf(NODE).ca, files.ca);
    expect(() => watch()).toThrow("was issued by none of the CAs");
    other.remove();
  });

  test.each([
    ["has expired", span(-10, -2), /expired on .*, 2 days ago: renew it/],
    ["is not valid yet", span(3, 90), /is not valid before .*, 3 days from now/],
    ["expires soon", span(-85, 5), /expires in 5 days, on .*: renew it/],
  ])("that %s causes a warning", async (_what, when, words) => {
    await certificates.issue(NODE, when);

    const watched = watch();

    expect(watched.trouble).toMatch(words);
    expect(told).toEqual([expect.stringMatching(words)]);
    watched.look();
    expect(told).toHaveLength(1);
  });
});
