// Validates the systemd units.
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { expect, onTestFinished, test } from "vitest";
import {
  GATEWAY_STOP_MS,
  MARGIN_MS,
  nodeStopMs,
  REDIS_STOP_MS,
} from "../../../src/launcher/children/shutdown.js";
import { STOP_TIMEOUT_MS } from "../../../src/launcher/redis/group-member.js";
import { configSchema } from "../../../src/platform/config/schema.js";
import { packageRoot } from "../../support/built-cli.js";
import { runProgram } from "../../support/run-program.js";

const UNITS = ["src/cli/init/taskmesh.service", "deploy/systemd/taskmesh.service"];

test.each(UNITS)("%s allows the longest shutdown, and backups on other storage", (file) => {
  const unit = readFileSync(path.join(packageRoot, file), "utf8");
  const worker = { stopGraceMs: 600_000, threads: { abortGraceMs: 60_000 } };
  const childrenMs = GATEWAY_STOP_MS + nodeStopMs(configSchema.parse({ worker })) + 2 * MARGIN_MS;

  const timeoutMs = 60_000 * Number(/^TimeoutStopSec=(\d+)min$/m.exec(unit)?.[1]);

  expect(timeoutMs).toBeGreaterThan(childrenMs + STOP_TIMEOUT_MS + 2 * REDIS_STOP_MS);
  expect(unit).toMatch(/^ProtectSystem=full$/m);
});

test.for(UNITS)("systemd-analyze finds no errors in %s", async (file, context) => {
  if (!(await runProgram("systemd-analyze", ["--version"])).ok) {
    context.skip("systemd-analyze is missing");
  }
  const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-units-"));
  onTestFinished(() => rmSync(folder, { recursive: true, force: true }));
  const unit = path.join(folder, "taskmesh.service");
  const text = readFileSync(path.join(packageRoot, file), "utf8");
  // systemd-analyze checks that the program exists.
  writeFileSync(unit, text.replaceAll("/opt/taskmesh/", `${packageRoot}/`));

  expect(await runProgram("systemd-analyze", ["verify", "--man=no", unit])).toEqual({
    ok: true,
    output: "",
  });
});
