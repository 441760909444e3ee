import { X509Certificate } from "node:crypto";
import { copyFileSync, readFileSync, writeFileSync } from "node:fs";
import { afterEach, beforeEach, describe, expect, onTestFinished, test, vi } from "vitest";
import type { ValidityPeriod } from "../../../../src/security/tls/authority.js";
import { CertificateWatch } from "../../../../src/security/tls/certificate-watch.js";
import { TestCertificates } from "../../../support/certificates.js";

const NODE = { role: "node", id: "n1" } as const;
const DAY_MS = 86_400_000;
/** Long enough that only the test triggers a reload. */
const checkIntervalMs = 2 ** 30;

const validityInDays = (fromDays: number, toDays: number): ValidityPeriod => {
  const nowMs = Date.now();
  return { fromMs: nowMs + fromDays * DAY_MS, toMs: nowMs + toDays * DAY_MS };
};

describe("the certificate of a process", () => {
  let certificates: TestCertificates;
  const logged: string[] = [];
  const log = {
    info: (line: string) => logged.push(line),
    warn: (line: string) => logged.push(line),
    error: (line: string) => logged.push(line),
  };

  beforeEach(async () => {
    logged.length = 0;
    certificates = await TestCertificates.create("shop", [NODE]);
  });

  afterEach(() => certificates.remove());

  const watch = (owner: ConstructorParameters<typeof CertificateWatch>[0]["owner"] = NODE) => {
    const files = certificates.filesOf(owner);
    return new CertificateWatch({
      mesh: "shop",
      owner,
      files,
      log,
      checkIntervalMs,
    });
  };

  test("is reloaded when its files change, which is logged once", async () => {
    const watched = watch();
    const before = watched.current;
    let changes = 0;
    watched.onChange(() => (changes += 1));

    watched.poll();
    await certificates.issue(NODE);
    watched.poll();
    watched.poll();

    expect(changes).toBe(1);
    expect(watched.current.fingerprint).not.toBe(before.fingerprint);
    expect(logged).toEqual([expect.stringContaining("reloaded ")]);
  });

  test("is parsed again only if its files have changed", async () => {
    const watched = watch();
    const checks = vi.spyOn(X509Certificate.prototype, "checkPrivateKey");
    onTestFinished(() => checks.mockRestore());

    watched.poll();
    expect(checks).not.toHaveBeenCalled();

    await certificates.issue(NODE);
    watched.poll();
    expect(checks).toHaveBeenCalled();
  });

  test("stays in use while the new files do not match, which is reported if it persists", async () => {
    const watched = watch();
    const before = watched.current;
    const { certificate, key } = certificates.filesOf(NODE);
    const oldKey = readFileSync(key);

    await certificates.issue(NODE);
    const newKey = readFileSync(key);
    writeFileSync(key, oldKey);
    watched.poll();
    expect(watched.problem).toBeUndefined();
    watched.poll();

    expect(watched.current).toBe(before);
    expect(watched.problem).toContain(`${key} is not the key of ${certificate}`);

    writeFileSync(key, newKey);
    watched.poll();

    expect(watched.problem).toBeUndefined();
    expect(watched.current).not.toBe(before);
  });

  test.each([
    ["is empty", (file: string) => writeFileSync(file, ""), "contains no valid PEM certificate"],
    [
      "is truncated",
      (file: string) => writeFileSync(file, readFileSync(file, "utf8").slice(0, 200)),
      "contains no valid PEM certificate",
    ],
  ])("is rejected at startup if it %s", (_label, corrupt, message) => {
    corrupt(certificates.filesOf(NODE).certificate);

    expect(() => watch()).toThrow(message);
  });

  test("is rejected if it belongs to another node, mesh or CA", async () => {
    const other = await TestCertificates.create("shop", [NODE]);
    const files = certificates.filesOf(NODE);
    await certificates.issue({ role: "node", id: "n2" });
    const n2Files = certificates.filesOf({ role: "node", id: "n2" });

    expect(() => new CertificateWatch({ mesh: "shop", owner: NODE, files: n2Files })).toThrow(
      "is the certificate of node n2 of mesh shop, not of node n1 of mesh shop",
    );
    expect(() => new CertificateWatch({ mesh: "bank", owner: NODE, files })).toThrow(
      'not of node n1 of mesh bank: create it with "taskmesh certs node n1 --config <file>", using a config with "mesh": "bank"',
    );
    copyFileSync(other.filesOf(NODE).ca, files.ca);
    expect(() => watch()).toThrow("was issued by none of the CAs");
    other.remove();
  });

  test.each([
    ["has expired", validityInDays(-10, -2), /expired on .*, 2 days ago: renew it/],
    ["is not valid yet", validityInDays(3, 90), /is not valid before .*, 3 days from now/],
    ["expires soon", validityInDays(-85, 5), /expires in 5 days, on .*: renew it/],
  ])("that %s causes a warning", async (_label, validity, message) => {
    await certificates.issue(NODE, validity);

    const watched = watch();

    expect(watched.problem).toMatch(message);
    expect(logged).toEqual([expect.stringMatching(message)]);
    watched.poll();
    expect(logged).toHaveLength(1);
  });
});
