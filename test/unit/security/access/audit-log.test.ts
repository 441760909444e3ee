import { mkdtempSync, readdirSync, readFileSync, rmSync, statSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { afterEach, beforeEach, expect, test } from "vitest";
import { AuditLog } from "../../../../src/security/access/audit-log.js";
import { CallRateLimiter } from "../../../../src/security/access/rate-limits.js";
import { waitFor } from "../../../support/wait-for.js";

let folder: string;
beforeEach(() => {
  folder = mkdtempSync(path.join(tmpdir(), "taskmesh-audit-"));
});
afterEach(() => rmSync(folder, { recursive: true, force: true }));

const log = { warn: (line: string) => expect.fail(line) };
const CALL = { who: "ada", call: "POST /tasks", target: "/tasks", from: "::1", outcome: "201" };
const linesOf = (file: string): string[] =>
  readFileSync(path.join(folder, file), "utf8")
    .split("\n")
    .filter((line) => line !== "");

test("each call is one line of JSON, whatever it contains", async () => {
  const audit = new AuditLog({ folder, name: "gateway", maxBytes: 10_000, files: 2, log });
  audit.write({ ...CALL, who: 'eve"\n{"who":"ada"}', target: `/${"x".repeat(10_000)}` });
  audit.close();

  const [line = ""] = await waitFor("the line is written", () => {
    const lines = linesOf("gateway.jsonl");
    return lines.length > 0 && lines;
  });
  expect(linesOf("gateway.jsonl")).toHaveLength(1);
  expect(JSON.parse(line)).toMatchObject({ who: 'eve"\n{"who":"ada"}', outcome: "201" });
  expect(line.length).toBeLessThan(1_000);
  expect(statSync(path.join(folder, "gateway.jsonl")).mode & 0o777).toBe(0o600);
});

test("the size and number of files are limited", async () => {
  const audit = new AuditLog({ folder, name: "gateway", maxBytes: 10_000, files: 3, log });
  for (let index = 0; index < 1_000; index += 1) {
    audit.write({ ...CALL, target: `/${index}` });
    if (index % 50 !== 49) continue;
    const isWritten = (file: string): boolean => readFileSync(file, "utf8").includes(`"/${index}"`);
    await waitFor("the latest line is written", () =>
      readdirSync(folder).some((file) => isWritten(path.join(folder, file))),
    );
  }
  audit.close();

  expect(readdirSync(folder).sort()).toEqual([
    "gateway.jsonl",
    "gateway.jsonl.1",
    "gateway.jsonl.2",
  ]);
});

test("with one file, the log is replaced when it reaches its size limit in bytes", async () => {
  const audit = new AuditLog({ folder, name: "gateway", maxBytes: 10_000, files: 1, log });
  const read = (): string => readFileSync(path.join(folder, "gateway.jsonl"), "utf8");
  for (let index = 0; index < 30; index += 1) {
    audit.write({ ...CALL, target: `/${index}/${"語".repeat(150)}` });
    await waitFor("the line is written", () => read().includes(`"/${index}/`));
    expect(Buffer.byteLength(read())).toBeLessThanOrEqual(10_000);
  }
  audit.close();
});

test("each caller has a rate limit that refills over time", () => {
  const limiter = new CallRateLimiter(10);
  const ada = { kind: "granted", name: "ada", grants: [{ role: "read" }] } as const;
  const mesh = { kind: "granted", name: "mesh", grants: [{ role: "mesh" }] } as const;
  const waitsMs = Array.from({ length: 20 }, () => limiter.tryAcquire(ada, 1_000));

  expect(waitsMs.filter((waitMs) => waitMs === 0)).toHaveLength(10);
  expect(waitsMs.at(-1)).toBe(100);
  expect(limiter.tryAcquire(ada, 1_100)).toBe(0);
  expect(limiter.tryAcquire(ada, 1_100)).toBe(100);
  expect(limiter.tryAcquire({ ...ada }, 1_100)).toBe(0);
  expect(
    Array.from({ length: 20 }, () => limiter.tryAcquire(mesh, 1_000)).every((ms) => ms === 0),
  ).toBe(true);
});
