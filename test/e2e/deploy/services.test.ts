// Validates the systemd units with systemd-analyze.
import {
  copyFileSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { expect, test } from "vitest";
import { packageRoot } from "../../support/built-cli.js";
import { runProgram } from "../../support/run-program.js";

test("systemd-analyze finds no errors in the units", async (context) => {
  if (!(await runProgram("systemd-analyze", ["--version"])).ok) {
    context.skip("systemd-analyze is missing");
  }
  const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-units-"));
  try {
    const units = readdirSync(path.join(packageRoot, "deploy/systemd")).map((name) => {
      const text = readFileSync(path.join(packageRoot, "deploy/systemd", name), "utf8");
      const unit = path.join(folder, name);
      // systemd-analyze checks that the program exists.
      writeFileSync(unit, text.replaceAll("/opt/taskmesh/", `${packageRoot}/`));
      return unit;
    });

    expect(units).toHaveLength(3);
    const serverUnit = path.join(folder, "server.service");
    copyFileSync(path.join(packageRoot, "src/cli/init/taskmesh.service"), serverUnit);
    units.push(serverUnit);
    expect(await runProgram("systemd-analyze", ["verify", "--man=no", ...units])).toEqual({
      ...{ ok: true, output: "" },
    });
  } finally {
    rmSync(folder, { recursive: true, force: true });
  }
});
