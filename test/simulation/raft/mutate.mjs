// `npm run mutate` applies each bug in mutations.ts to a copy of the core. The simulator must catch it within
// 500 seeds, or the core's unit tests must fail.
import { cpSync, mkdtempSync, readFileSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { stripVTControlCharacters } from "node:util";
import { compile, remove } from "./compile.mjs";
import { countCaught, mutate, readMutations, runNode } from "./mutants.mjs";

/** @typedef {import("./mutation.js").Mutation} Mutation */

const ROOT = fileURLToPath(new URL("../../..", import.meta.url));
const SEEDS = 500;
const FIRST_SEED = 1;

/** @param {string} line */
const print = (line) => process.stdout.write(`${line}\n`);

/**
 * Returns the simulator's verdict, or undefined if it finds nothing.
 *
 * @param {Mutation} mutation
 * @param {string} source
 */
const simulate = async ({ file, bug }, source) => {
  const folder = compile(new Map([[file, source]]));
  try {
    const main = join(folder, "test/simulation/raft/main.js");
    const args = [
      main,
      "--seeds",
      String(SEEDS),
      "--seed",
      String(FIRST_SEED),
      "--keep-going",
      "1",
    ];
    const { code, output } = await runNode(args, folder);
    if (code === 0) return undefined;
    const found = /seed (\d+) breaks (.*)/.exec(output);
    if (code === null) return "simulator: timed out";
    if (found === null || /is not (defined|a function)/.test(output)) {
      throw new Error(`"${bug}" does not run:\n${output.slice(-2_000)}`);
    }
    const seeds = Number(found[1]) - FIRST_SEED + 1;
    return `simulator, seed ${seeds}: ${found[2]?.split(":")[0] ?? ""}`;
  } finally {
    remove(folder);
  }
};

/**
 * Runs the core's tests on a mutated copy. Returns undefined if they pass.
 *
 * @param {string} file
 * @param {string} source
 */
const runTests = async (file, source) => {
  const folder = mkdtempSync(join(tmpdir(), "taskmesh-mutation-"));
  try {
    for (const part of ["package.json", "src/raft/core", "test/unit/raft/core", "test/support"]) {
      cpSync(join(ROOT, part), join(folder, part), { recursive: true });
    }
    symlinkSync(join(ROOT, "node_modules"), join(folder, "node_modules"));
    writeFileSync(join(folder, file), source);
    const vitest = join(ROOT, "node_modules/vitest/vitest.mjs");
    const { code, output } = await runNode(
      [vitest, "run", "--root", folder, "test/unit/raft/core"],
      folder,
    );
    if (code === 0) return undefined;
    if (code === null) return "tests: timed out";
    const failed = /Tests\s+(\d+) failed/.exec(stripVTControlCharacters(output))?.[1];
    if (failed === undefined) throw new Error(`no test ran:\n${output.slice(-2_000)}`);
    return `tests: ${failed} fail`;
  } finally {
    remove(folder);
  }
};

/** @param {Mutation} mutation */
const checkMutation = async (mutation) => {
  const source = mutate(mutation);
  const verdict = (await simulate(mutation, source)) ?? (await runTests(mutation.file, source));
  print(`${verdict === undefined ? "SURVIVES" : "caught  "}  ${mutation.bug} (${mutation.file})`);
  if (verdict !== undefined) print(`            ${verdict}`);
  return verdict !== undefined;
};

const main = async () => {
  const selected = await readMutations(process.argv.slice(2));
  const [first] = selected;
  if (first === undefined) return;
  const failure = await runTests(first.file, readFileSync(join(ROOT, first.file), "utf8"));
  if (failure !== undefined) throw new Error(`the core's tests fail without a bug: ${failure}`);
  const caught = await countCaught(selected, checkMutation);
  print(`${caught} of ${selected.length} deliberate bugs caught`);
  process.exitCode = caught === selected.length ? 0 : 1;
};

process.on("SIGINT", () => process.exit(130));
await main();
