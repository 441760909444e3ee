// Fuzzes every target briefly, and replays every saved failing input.
import { existsSync, readdirSync, readFileSync } from "node:fs";
import path from "node:path";
import { fileURLToPath } from "node:url";
import { randomInt } from "node:crypto";
import { describe, expect, test } from "vitest";
import { fuzz, tryInput } from "./fuzz.js";
import { TARGETS } from "./targets.js";

const FINDINGS_DIR = fileURLToPath(new URL("found", import.meta.url));
const INPUTS = 400;
const MAX_SEED = 1_000_000_000;

describe.each(TARGETS)("$about", { timeout: 120_000 }, (target) => {
  test("handle random inputs correctly", async () => {
    const { findings } = await fuzz(target, randomInt(MAX_SEED), (inputs) => inputs >= INPUTS);

    expect(findings).toEqual([]);
  });

  const files = existsSync(FINDINGS_DIR) ? readdirSync(FINDINGS_DIR) : [];
  const savedInputs = files.filter((name) => name.startsWith(`${target.name}-`));
  if (savedInputs.length === 0) return;
  test("handle inputs that failed previously", async () => {
    const openTarget = await target.open();
    try {
      for (const name of savedInputs) {
        const input: unknown = JSON.parse(readFileSync(path.join(FINDINGS_DIR, name), "utf8"));
        expect([name, await tryInput(openTarget, input)]).toEqual([name, undefined]);
      }
    } finally {
      await openTarget.close?.();
    }
  });
});
