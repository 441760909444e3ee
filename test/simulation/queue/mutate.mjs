// Entry point of `npm run mutate:queue`. Plants each bug of mutations.mjs, and makes the fixed runs until one fails.
import { spawnSync } from "node:child_process";
import { readFileSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { parseArgs } from "node:util";
import { compile } from "./compile.mjs";
import { FIXED_RUNS } from "./fixed-runs.mjs";
import { MUTATIONS } from "./mutations.mjs";

/**
 * Returns the first run that fails, and its message.
 * @param {string} folder
 * @param {string[]} traces
 */
function findFailure(folder, traces) {
  const args = [
    join(folder, "main.mjs"),
    "--bail",
    "--no-shrink",
    ...traces.flatMap((trace) => ["--replay", trace]),
  ];
  const { stdout, stderr } = spawnSync(process.execPath, args, { encoding: "utf8" });
  if (stderr !== "") throw new Error(`the simulation crashed: ${stderr}`);
  const [, message, runs] = /^(seed \d+ failed: .{0,110})[^]*^(\d+) runs/m.exec(stdout) ?? [];
  return message === undefined ? undefined : { message, trace: traces[Number(runs) - 1] ?? "" };
}

const { values } = parseArgs({ options: { only: { type: "string", default: "" } } });
const selected = Object.entries(MUTATIONS).filter(([name]) => new RegExp(values.only).test(name));
/** @type {string[]} */
const catching = [];
for (const [name, [file, correct, faulty]] of selected) {
  const source = readFileSync(new URL(`../../../src/queue/${file}`, import.meta.url), "utf8");
  const mutated = source.replace(correct, faulty);
  if (mutated === source)
    throw new Error(`"${name}" no longer matches ${file}: update mutations.mjs`);
  const folder = await compile((path, text) =>
    path.endsWith(`/src/queue/${file}`) ? mutated : text,
  );
  if (file.endsWith(".lua")) writeFileSync(join(folder, file.replace("redis/", "")), mutated);
  const failure = findFailure(folder, FIXED_RUNS);
  rmSync(folder, { recursive: true });
  if (failure !== undefined) catching.push(failure.trace);
  process.stdout.write(`${name}: ${failure?.message ?? "SURVIVED"}\n`);
}
if (catching.length > 0) {
  const folder = await compile();
  const failure = findFailure(folder, [...new Set(catching)]);
  rmSync(folder, { recursive: true });
  if (failure !== undefined) throw new Error(`without a planted bug, ${failure.message}`);
}
process.stdout.write(`caught ${catching.length} of ${selected.length}\n`);
process.exitCode = catching.length === selected.length ? 0 : 1;
