// Tests that `npm run mutate` can still apply every deliberate bug to the core.
import { readFileSync } from "node:fs";
import path from "node:path";
import { describe, expect, it } from "vitest";
import { MUTATIONS } from "./mutations.js";

const ROOT = path.resolve(import.meta.dirname, "../../..");

describe("deliberate bugs", () => {
  it.each(MUTATIONS)("$bug ($file)", ({ file, replace, by }) => {
    const pieces = readFileSync(path.join(ROOT, file), "utf8").split(replace);
    expect(pieces, "the text to replace occurs once").toHaveLength(2);
    expect(by).not.toBe(replace);
  });

  it("are all distinct", () => {
    const names = MUTATIONS.map(({ file, bug }) => `${file} ${bug}`);
    expect(new Set(names).size).toBe(names.length);
  });
});
