// Tests that the checkers can fail. Each broken core violates an expected rule within a few seeds, and the real
// core passes the same seed.
import { describe, expect, it } from "vitest";
import { BROKEN_CORES, type BrokenCore } from "./broken-cores.js";
import { simulate, type SimulationResult } from "./simulation.js";

const MAX_SEEDS = 300;

const firstViolation = ({ createCore }: BrokenCore): SimulationResult | undefined => {
  for (let seed = 1; seed <= MAX_SEEDS; seed += 1) {
    const result = simulate({ seed, createCore });
    if (result.violation !== undefined) return result;
  }
  return undefined;
};

describe("the simulator", () => {
  for (const broken of BROKEN_CORES) {
    it(`catches a core that ${broken.bug}`, () => {
      const caught = firstViolation(broken);
      const { violation, seed } = caught ?? {};
      expect(violation, `not caught in ${MAX_SEEDS} seeds`).toBeDefined();
      expect(broken.violates, violation?.message).toContain(violation?.rule);
      expect(simulate({ seed: seed ?? 1 }).violation?.message).toBeUndefined();
    });
  }
});
