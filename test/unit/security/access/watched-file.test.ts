// Tests reloading of a changed file. The test triggers each check itself.
import { mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { afterEach, beforeEach, expect, test } from "vitest";
import { AccessError, WatchedFile } from "../../../../src/security/access/secret-files.js";

let folder: string;
let file: string;

beforeEach(() => {
  folder = mkdtempSync(path.join(tmpdir(), "taskmesh-watched-"));
  file = path.join(folder, "secret");
  writeFileSync(file, "good");
});
afterEach(() => rmSync(folder, { recursive: true, force: true }));

/** Accepts only content that starts with "good". */
function read(from: string): string {
  let text: string;
  try {
    text = readFileSync(from, "utf8");
  } catch {
    throw new AccessError("it is gone");
  }
  if (!text.startsWith("good")) throw new AccessError(`it is ${text}`);
  return text;
}

test("logs each new reload error once, and keeps the previous content", () => {
  const warnings: string[] = [];
  const log = { info: () => undefined, warn: (message: string) => void warnings.push(message) };
  const watched = new WatchedFile({ file, read, log });
  const checkTwice = (): void => {
    // One failed check is not reported, because the file may be partly written.
    watched.poll();
    watched.poll();
  };

  rmSync(file);
  checkTwice();
  checkTwice();
  expect(watched.problem).toContain("it is gone");
  writeFileSync(file, "half");
  checkTwice();
  expect(watched.problem).toContain("it is half");
  expect(watched.current).toBe("good");
  expect(warnings).toHaveLength(2);
  writeFileSync(file, "good again");
  watched.poll();

  expect([watched.problem, watched.current]).toEqual([undefined, "good again"]);
  watched.close();
});

test("keeps the previous content while the file is inaccessible", () => {
  const watched = new WatchedFile({ file, read });
  watched.close();
  rmSync(file);
  // Unlike missing permissions, a symbolic link to itself also fails for root.
  symlinkSync(file, file);

  watched.poll();
  watched.poll();

  expect(watched.current).toBe("good");
  expect(watched.problem).toContain("it is gone");
});
