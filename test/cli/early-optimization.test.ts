// V8 prints an error for a flag that it does not know, and each of its versions has others.
import { execFileSync } from "node:child_process";
import { expect, test } from "vitest";
import { optimizerThreshold } from "../../src/cli/launcher/optimizer.js";

test("the V8 of this Node.js knows the flag that it is given", () => {
  const known = execFileSync(process.execPath, ["--v8-options"], { encoding: "utf8" });

  const name = optimizerThreshold()?.flag ?? "";
  expect(known).toContain(`${name} (`);
});

test("a V8 that is not known here is left alone", () => {
  expect(optimizerThreshold("99.1.2")).toBeUndefined();
});
