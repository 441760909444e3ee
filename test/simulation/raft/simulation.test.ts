// Runs clusters of the real core under seeded faults. Every test run uses new seeds.
import { randomInt } from "node:crypto";
import { describe, expect, it } from "vitest";
import { simulate } from "./simulation.js";

const SEEDS = 300;
const SEEDS_PER_TEST = 50;
const MAX_BASE_SEED = 1_000_000_000;

const baseSeed = randomInt(MAX_BASE_SEED);

describe(`a cluster under faults (base seed ${baseSeed})`, () => {
  process.stdout.write(`simulation: seeds ${baseSeed} to ${baseSeed + SEEDS - 1}\n`);

  for (let first = baseSeed; first < baseSeed + SEEDS; first += SEEDS_PER_TEST) {
    const range = `${first} to ${first + SEEDS_PER_TEST - 1}`;
    it(
      `stays safe, and serves all clients once healed, in seeds ${range}`,
      { timeout: 120_000 },
      () => {
        for (let seed = first; seed < first + SEEDS_PER_TEST; seed += 1) {
          const { violation, undecided } = simulate({ seed });
          const replay = `replay: npm run simulate -- --seed ${seed} --trace`;
          expect(violation?.message, replay).toBeUndefined();
          expect(undecided, `a history reached the checker's step limit; ${replay}`).toBe(0);
        }
      },
    );
  }

  it("commits enough entries and operations for the checks to matter", () => {
    const results = Array.from({ length: 20 }, (_, index) => simulate({ seed: baseSeed + index }));
    const sum = (select: (result: (typeof results)[number]) => number): number =>
      results.reduce((total, result) => total + select(result), 0);
    expect(sum(({ committed }) => committed)).toBeGreaterThan(500);
    expect(sum(({ operations }) => operations)).toBeGreaterThan(500);
  });

  it("replays a seed exactly, and differs from seed to seed", () => {
    const hashes = [baseSeed, baseSeed, baseSeed + 1].map((seed) => simulate({ seed }).traceHash);
    expect(hashes[1]).toBe(hashes[0]);
    expect(hashes[2]).not.toBe(hashes[0]);
  });

  it("runs identically with and without a trace, and traces its events", () => {
    const lines: string[] = [];
    const quiet = simulate({ seed: baseSeed });
    const traced = simulate({ seed: baseSeed, onLine: (line) => lines.push(line) });
    expect(traced.traceHash).toBe(quiet.traceHash);
    expect(lines.some((line) => line.includes("is leader in t"))).toBe(true);
    expect(lines.some((line) => line.includes("the faults are healed"))).toBe(true);
  });
});
