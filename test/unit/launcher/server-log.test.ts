// Tests that the log of a Redis stays small, and that its facts survive a rotation.
import { appendFileSync, mkdtempSync, readdirSync, rmSync, statSync, truncateSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { beforeEach, expect, test } from "vitest";
import { MAX_LOG_BYTES, ServerLog } from "../../../src/launcher/redis/server-log.js";

let folder: string;
let log: ServerLog;
const sizes = () => readdirSync(folder).map((name) => statSync(path.join(folder, name)).size);

beforeEach(() => {
  folder = mkdtempSync(path.join(tmpdir(), "taskmesh-log-"));
  log = new ServerLog(path.join(folder, "redis.log"));
  return () => rmSync(folder, { recursive: true });
});

test("a crash after a rotation is not taken for damaged files", async () => {
  appendFileSync(log.file, "1:M * Ready to accept connections\n");
  for (let round = 0; round < 2; round += 1) {
    appendFileSync(log.file, `${"x".repeat(1_023)}\n`.repeat(MAX_LOG_BYTES / 1_024));
    await log.update();
  }
  expect(sizes()).toEqual([0, MAX_LOG_BYTES]);

  appendFileSync(log.file, "=== REDIS BUG REPORT START\n1:M # the ca");
  await log.update();
  appendFileSync(log.file, "use\n");
  await log.update();

  expect(log.facts).toMatchObject({ hasDamagedFiles: false, exitCause: "the cause" });
});

test("a huge log of an earlier run is dropped", async () => {
  appendFileSync(log.file, "");
  truncateSync(log.file, 10 * MAX_LOG_BYTES);

  await log.reset();

  expect(sizes()).toEqual([0]);
});
