// Applies deliberate bugs to the core and runs the result, for `npm run mutate` and `npm run explore`.
import { spawn } from "node:child_process";
import { readFileSync } from "node:fs";
import { availableParallelism } from "node:os";
import { join } from "node:path";
import { clearTimeout, setTimeout } from "node:timers";
import { fileURLToPath, pathToFileURL } from "node:url";
import { compile, remove } from "./compile.mjs";

/** @typedef {import("./mutation.js").Mutation} Mutation */

const ROOT = fileURLToPath(new URL("../../..", import.meta.url));
const TIMEOUT_MS = 120_000;

/**
 * Returns the mutations whose file or description contains one of the words, or all if no words are given.
 * Throws if none matches or a mutation no longer applies to the core.
 *
 * @param {readonly string[]} words
 * @returns {Promise<readonly Mutation[]>}
 */
export const readMutations = async (words) => {
  const folder = compile();
  const { MUTATIONS } = await import(
    pathToFileURL(join(folder, "test/simulation/raft/mutations.js")).href
  );
  remove(folder);
  /** @type {readonly Mutation[]} */
  const selected = MUTATIONS.filter(
    (/** @type {Mutation} */ { bug, file }) =>
      words.length === 0 || words.some((word) => `${file} ${bug}`.includes(word)),
  );
  if (selected.length === 0) throw new Error("no mutation matches the given words");
  for (const mutation of selected) mutate(mutation);
  return selected;
};

/**
 * Returns the source of the mutated file. Throws if the mutation no longer applies to the core.
 *
 * @param {Mutation} mutation
 */
export const mutate = ({ file, bug, replace, by }) => {
  const source = readFileSync(join(ROOT, file), "utf8");
  const pieces = source.split(replace);
  if (pieces.length !== 2) {
    const count = pieces.length - 1;
    throw new Error(
      `the list of mutations is stale: "${bug}" fits ${count} places of ${file}, not one`,
    );
  }
  return pieces.join(by);
};

/**
 * Checks mutations concurrently, one per CPU.
 *
 * @param {readonly Mutation[]} mutations
 * @param {(mutation: Mutation) => Promise<boolean>} isCaught returns whether a mutation is caught
 * @returns {Promise<number>} the number caught
 */
export const countCaught = async (mutations, isCaught) => {
  const waiting = [...mutations];
  let caught = 0;
  const work = async () => {
    for (let next = waiting.shift(); next !== undefined; next = waiting.shift()) {
      if (await isCaught(next)) caught += 1;
    }
  };
  await Promise.all(Array.from({ length: availableParallelism() }, work));
  return caught;
};

/**
 * Runs Node.js until it exits. On a timeout, its process group is killed and the code is null.
 *
 * @param {readonly string[]} args
 * @param {string} cwd
 * @returns {Promise<{ code: number | null; output: string }>}
 */
export const runNode = (args, cwd) =>
  new Promise((resolve) => {
    const child = spawn(process.execPath, args, { cwd, detached: true });
    const kill = () => process.kill(-Number(child.pid), "SIGKILL");
    const timer = setTimeout(kill, TIMEOUT_MS);
    process.once("exit", kill);
    let output = "";
    /** @param {Buffer} chunk */
    const collect = (chunk) => {
      output += chunk.toString();
    };
    child.stdout.on("data", collect);
    child.stderr.on("data", collect);
    child.on("close", (code) => {
      clearTimeout(timer);
      process.off("exit", kill);
      resolve({ code, output });
    });
  });
