// V8 prints an error for an unknown flag, and its flags differ between versions.
import { execFileSync } from "node:child_process";
import { expect, test } from "vitest";
import { optimizerFlag } from "../../../src/launcher/children/v8-tuning.js";

test("the running V8 supports the chosen flag", () => {
  const supportedFlags = execFileSync(process.execPath, ["--v8-options"], { encoding: "utf8" });

  const name = optimizerFlag()?.split("=")[0] ?? "";
  expect(supportedFlags).toContain(`${name} (`);
});

test("no flag is set for an unknown V8 version", () => {
  expect(optimizerFlag("99.1.2")).toBeUndefined();
});
