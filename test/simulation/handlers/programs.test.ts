// SEED=17 RUNS=1 replays one program. RUNS=10000 is the long check.
import { readFileSync } from "node:fs";
import ts from "typescript";
import { expect, test, vi } from "vitest";
import { checkBranchingProgram } from "./branching-programs.js";
import { interpret } from "./interpreter.mjs";
import { checkItemProgram } from "./item-programs.js";
import { checkOrdinaryProgram } from "./ordinary-programs.js";
import { checkProgram, checkStopped } from "./programs.js";

vi.mock("../../../src/worker/attempts/real-time.js", () => import("./virtual-clock.js"));

const FIRST_SEED = Number(process.env["SEED"] ?? 1);
const RUNS = Number(process.env["RUNS"] ?? 300);

async function compiledToEs2016(): Promise<typeof interpret> {
  const source = readFileSync(new URL("interpreter.mjs", import.meta.url), "utf8");
  const compilerOptions = { target: ts.ScriptTarget.ES2016, module: ts.ModuleKind.ES2015 };
  const { outputText } = ts.transpileModule(source, { compilerOptions });
  expect(outputText).toContain("__awaiter");
  const url = `data:text/javascript;base64,${Buffer.from(outputText).toString("base64")}`;
  return ((await import(url)) as { interpret: typeof interpret }).interpret;
}

test.for(["native", "ES2016"])(
  "interruptions are invisible to %s handlers",
  { timeout: 600_000 },
  async (kind) => {
    const run = kind === "native" ? interpret : await compiledToEs2016();
    const failed: string[][] = [];

    for (let seed = FIRST_SEED; seed < FIRST_SEED + RUNS; seed += 1) {
      const violations = await checkProgram(seed, run);
      if (violations.length > 0) failed.push(violations);
    }

    const shortest = failed.toSorted((a, b) => a.length - b.length).slice(0, 2);
    expect(failed.length, [`${failed.length} failed`, ...shortest.flat()].join("\n")).toBe(0);
  },
);

test(
  "guards, changing lists and deploys neither fail nor delay a task",
  { timeout: 600_000 },
  async () => {
    const failed: string[][] = [];

    for (let seed = FIRST_SEED; seed < FIRST_SEED + RUNS; seed += 1) {
      const violations = await checkOrdinaryProgram(seed);
      if (violations.length > 0) failed.push(violations);
    }

    const shortest = failed.toSorted((a, b) => a.length - b.length).slice(0, 2);
    expect(failed.length, [`${failed.length} failed`, ...shortest.flat()].join("\n")).toBe(0);
  },
);

test("a handler that finishes after an abort has no effect", { timeout: 600_000 }, async () => {
  const failed: string[][] = [];

  for (let seed = FIRST_SEED; seed < FIRST_SEED + RUNS; seed += 1) {
    const violations = await checkStopped(seed, interpret);
    if (violations.length > 0) failed.push(violations);
  }

  expect(failed.length, [`${failed.length} failed`, ...failed.slice(0, 5).flat()].join("\n")).toBe(
    0,
  );
});

test("a workflow with a name for each item is never stopped", { timeout: 600_000 }, async () => {
  const failed: string[] = [];

  const seeds = Array.from({ length: Math.ceil(RUNS / 3) }, (_, index) => FIRST_SEED + index);
  for (const seed of [...seeds, 137, 382, 1299, 2747]) {
    const violations = await checkItemProgram(seed);
    if (violations.length > 0) failed.push(violations.join("; "));
  }

  expect(failed.length, failed.join("\n")).toBe(0);
});

test("each branch gets its own results, or its task stops", { timeout: 3_600_000 }, async () => {
  const runs = Math.ceil(RUNS / 5);
  const failed: object[] = [];

  for (let seed = FIRST_SEED; seed < FIRST_SEED + runs; seed += 1) {
    const { violations, program } = await checkBranchingProgram(seed);
    if (violations.length > 0) failed.push({ seed, violations, program });
  }

  expect(failed).toEqual([]);
});

test.for([
  ["delays submissions", [40487, 40718, 200884, 205136]],
  ["delays branches with a deploy marker", [11342, 104412, 110067, 112665]],
  ["is held by a run that has no slot", [203276]],
  ["delays a step whose predecessor a deploy has removed", [305722]],
  ["meets a deploy or a rollback", [2100, 400031, 401237, 404103, 406969, 500633, 602437, 606673]],
] as const)(
  "no result is wrong and no task stops needlessly if a limiter %s",
  { timeout: 600_000 },
  async ([, seeds]) => {
    for (const seed of seeds)
      expect((await checkBranchingProgram(seed)).violations, `seed ${seed}`).toEqual([]);
  },
);
