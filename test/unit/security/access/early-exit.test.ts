// Tests a process that exits before its audit log is open. The exit listener must not hide the reason for the
// exit.
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { expect, test } from "vitest";
import { AuditLog } from "../../../../src/security/access/audit-log.js";

test("the exit listener does not throw if the audit log is not open yet", () => {
  const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-audit-"));
  const before = new Set(process.listeners("exit"));
  const log = { info: () => undefined, warn: () => undefined };
  const audit = new AuditLog({ folder, name: "gateway", maxBytes: 1_000, files: 1, log });
  const added = process.listeners("exit").filter((listener) => !before.has(listener));

  expect(added).toHaveLength(1);
  for (const listener of added) expect(() => listener.call(process, 1)).not.toThrow();
  audit.close();
  rmSync(folder, { recursive: true });
});
