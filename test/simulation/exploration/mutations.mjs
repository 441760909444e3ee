// `npm run explore -- --mutations [--scope NAME] [--max-states N] [WORD ...]` applies each mutation of `npm run
// mutate` to a copy of the core, and counts those that the explorer detects within the first states of its
// scopes.
import { join } from "node:path";
import { parseArgs } from "node:util";
import { compile, remove } from "../raft/compile.mjs";
import { countCaught, mutate, readMutations, runNode } from "../raft/mutants.mjs";

/** Per scope. Most bugs appear in the shallowest states. */
const MAX_STATES = "3000";

/** @param {string} line */
const print = (line) => process.stdout.write(`${line}\n`);

/**
 * Returns the explorer's finding, or undefined if it finds nothing within two minutes.
 *
 * @param {import("../raft/mutation.js").Mutation} mutation
 * @param {readonly string[]} args
 */
const findViolation = async (mutation, args) => {
  const folder = compile(new Map([[mutation.file, mutate(mutation)]]), { isOpen: true });
  const cleanUp = () => remove(folder);
  process.once("exit", cleanUp);
  try {
    const main = join(folder, "test/simulation/exploration/main.js");
    const { code, output } = await runNode([main, ...args], folder);
    const found = /^(\S+): .*\n.*\n {2}breaks (.*?):/m.exec(output);
    if (found !== null) return `${found[1] ?? ""}: ${found[2] ?? ""}`;
    if (code !== null && !/scopes walked whole/.test(output)) {
      throw new Error(`"${mutation.bug}" does not run:\n${output.slice(-2_000)}`);
    }
    return undefined;
  } finally {
    cleanUp();
    process.off("exit", cleanUp);
  }
};

const { values, positionals } = parseArgs({
  allowPositionals: true,
  options: {
    mutations: { type: "boolean" },
    scope: { type: "string" },
    "max-states": { type: "string", default: MAX_STATES },
  },
});
const { scope, "max-states": maxStates } = values;
const args = ["--max-states", maxStates, ...(scope === undefined ? [] : ["--scope", scope])];
const selected = await readMutations(positionals);
for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => process.exit(130));
const caught = await countCaught(selected, async (mutation) => {
  const violation = await findViolation(mutation, args);
  print(
    `${violation === undefined ? "not found" : "found    "}  ${mutation.bug} (${mutation.file})`,
  );
  if (violation !== undefined) print(`             ${violation}`);
  return violation !== undefined;
});
print(`${caught} of ${selected.length} deliberate bugs found`);
