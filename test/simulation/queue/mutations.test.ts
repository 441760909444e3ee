import { readFileSync } from "node:fs";
import { expect, test } from "vitest";
import { MUTATIONS } from "./mutations.mjs";

test("each planted bug still matches its source exactly once", () => {
  for (const [name, [file, correct]] of Object.entries(MUTATIONS)) {
    const source = readFileSync(new URL(`../../../src/queue/${file}`, import.meta.url), "utf8");
    expect(source.split(correct).length - 1, name).toBe(1);
  }
});
