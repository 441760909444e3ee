// The `npm run lab` command: lists the exercises, creates or checks one, or starts a mesh.
import path from "node:path";
import { parseArgs } from "node:util";
import { packageRoot } from "../../src/bootstrap/setup.mjs";
import { print, exitWithUsage } from "../../test/support/command-flags.js";
import { check } from "../check/check.js";
import { type Exercise, EXERCISES, findExercise } from "../exercises.js";
import { runMesh } from "../rules/mesh.js";
import { report, shortPath } from "../report/report.js";
import { Scratch } from "./scratch.js";
import { CompileError } from "../rules/substitute.js";

const DEFAULT_DIRECTORY = "test/lab/.scratch";

const USAGE = `npm run lab                          list the exercises
npm run lab -- EXERCISE              create its file, or check the file if it exists
npm run lab -- mesh [EXERCISE...]    start a mesh on your code (default: all that you started)
  --dir DIR    where your files are kept (default: ${DEFAULT_DIRECTORY})
  --nodes N    the number of nodes in the mesh`;

const FLAGS = {
  dir: { type: "string" },
  nodes: { type: "string" },
  help: { type: "boolean" },
} as const;

interface Arguments {
  readonly values: { readonly dir?: string; readonly nodes?: string; readonly help?: boolean };
  readonly positionals: readonly string[];
}

export async function main(args: string[]): Promise<void> {
  const { values, positionals } = readArguments(args);
  const [command, ...names] = positionals;
  const scratch = new Scratch(path.resolve(packageRoot, values.dir ?? DEFAULT_DIRECTORY));
  if (values.help === true) print(USAGE);
  else if (command === undefined) list(scratch);
  else if (command === "mesh") await startMesh(scratch, names, values.nodes);
  else if (names.length > 0) exitWithUsage("Name one exercise at a time.", USAGE);
  else await createOrCheck(scratch, exerciseNamed(command));
}

function readArguments(args: string[]): Arguments {
  try {
    return parseArgs({ args, options: FLAGS, allowPositionals: true });
  } catch (error) {
    return exitWithUsage(error instanceof Error ? error.message : String(error), USAGE);
  }
}

function exerciseNamed(name: string): Exercise {
  const known = EXERCISES.map((exercise) => exercise.name).join(", ");
  return (
    findExercise(name) ?? exitWithUsage(`Unknown exercise "${name}". Choose from: ${known}.`, USAGE)
  );
}

function list(scratch: Scratch): void {
  for (const [position, exercise] of EXERCISES.entries()) {
    const { name, title, page } = exercise;
    const progress = scratch.progressOf(exercise);
    print(`${position + 1}. ${name.padEnd(10)}${title.padEnd(27)}${progress.padEnd(13)}${page}`);
  }
  print(`\n${nextStep(scratch)}`);
}

function nextStep(scratch: Scratch): string {
  const next = EXERCISES.find((exercise) => scratch.progressOf(exercise) !== "passed");
  return `Next: npm run lab -- ${next?.name ?? "mesh"}`;
}

async function createOrCheck(scratch: Scratch, exercise: Exercise): Promise<void> {
  const file = scratch.fileOf(exercise);
  if (scratch.create(exercise)) {
    print(`Created ${shortPath(file)}`);
    print(`Read ${exercise.page}, write the code, then run this command again to check it.`);
    return;
  }
  print(`Checking ${shortPath(file)}\n`);
  const code = scratch.read(exercise);
  const verdict = await check({ exercise, file });
  scratch.record(exercise, code, verdict.kind === "passed");
  print(report(exercise, verdict));
  if (verdict.kind === "passed") print(nextStep(scratch));
  else process.exitCode = 1;
}

async function startMesh(
  scratch: Scratch,
  names: readonly string[],
  nodes: string | undefined,
): Promise<void> {
  const isStarted = (exercise: Exercise): boolean => scratch.progressOf(exercise) !== "not started";
  const exercises =
    names.length > 0 ? [...new Set(names)].map(exerciseNamed) : EXERCISES.filter(isStarted);
  const missing = exercises.find((exercise) => !isStarted(exercise));
  if (missing !== undefined) exitWithUsage(`You have not started "${missing.name}" yet.`, USAGE);
  if (exercises.length === 0) exitWithUsage("You have not started an exercise yet.", USAGE);
  const labels = exercises.map((one) =>
    scratch.progressOf(one) === "passed" ? one.name : `${one.name} (not passed)`,
  );
  print(`Building a mesh with your code for: ${labels.join(", ")}`);
  const solutions = exercises.map((exercise) => ({ exercise, file: scratch.fileOf(exercise) }));
  try {
    await runMesh(solutions, nodes === undefined ? [] : ["--nodes", nodes]);
  } catch (error) {
    if (!(error instanceof CompileError)) throw error;
    print(error.message);
    process.exitCode = 1;
  }
}
