// The `npm run lab` command: lists the exercises, creates or checks one, or runs the learner's code for real.
import { existsSync, realpathSync, rmSync, writeFileSync } from "node:fs";
import path from "node:path";
import { pathToFileURL } from "node:url";
import { parseArgs } from "node:util";
import { packageRoot } from "../../src/bootstrap/setup.mjs";
import { print, exitWithUsage } from "../../test/support/command-flags.js";
import { CompileError } from "../bundle.js";
import { check } from "../check/check.js";
import {
  type Exercise,
  EXERCISES,
  findExercise,
  lessonOf,
  RAFT_NODE,
  STAGES,
} from "../exercises.js";
import { runQueue } from "../queue/shell.js";
import { tracePage } from "../report/page.js";
import { report } from "../report/report.js";
import { runMesh } from "../rules/mesh.js";
import { Scratch } from "./scratch.js";

/** The directory of earlier releases stays in use if it exists. */
const DEFAULT_DIRECTORY = existsSync(path.join(packageRoot, "test/lab/.scratch"))
  ? "test/lab/.scratch"
  : "lab/work";

const USAGE = `npm run lab                      list the exercises
npm run lab -- EXERCISE          create its file, or check the file if it exists
npm run lab -- queue             run a task queue on your Raft node, over gRPC
npm run lab -- mesh [RULE...]    run taskmesh on your rules (default: all that you started)
  --dir DIR    where your files are kept (default: ${DEFAULT_DIRECTORY})
  --nodes N    the number of nodes, for mesh`;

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
  else if (command === "queue") await startQueue(scratch, values.nodes);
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
  for (const [position, { title, page, exercises }] of STAGES.entries()) {
    print(`${position + 1}. ${title} (${page})`);
    for (const exercise of exercises)
      print(
        `   ${exercise.name.padEnd(13)}${exercise.title.padEnd(27)}${scratch.progressOf(exercise)}`,
      );
  }
  print(`\n${nextStep(scratch, 0)}`);
}

/** The first required exercise from this position that has not passed. */
function nextStep(scratch: Scratch, position: number): string {
  const next = EXERCISES.slice(position).find(
    (exercise) => exercise.isOptional !== true && scratch.progressOf(exercise) !== "passed",
  );
  return `Next: npm run lab -- ${next?.name ?? "queue"}`;
}

/** Relative to the repository root, if the file is inside it. */
function shortPath(file: string): string {
  return file.startsWith(packageRoot) ? path.relative(packageRoot, file) : file;
}

async function createOrCheck(scratch: Scratch, exercise: Exercise): Promise<void> {
  const file = scratch.fileOf(exercise);
  if (scratch.create(exercise)) {
    print(`Created ${shortPath(file)}`);
    print(`Read ${lessonOf(exercise)}, write the code, then run this command again to check it.`);
    return;
  }
  print(`Checking ${shortPath(file)}\n`);
  const code = scratch.read(exercise);
  const page = scratch.tracePageOf(exercise);
  rmSync(page, { force: true });
  const verdict = await check({ exercise, file: realpathSync(file) });
  scratch.record(exercise, code, verdict.kind === "passed");
  if (verdict.kind === "passed") {
    print(`PASSED: ${verdict.calls} calls to your code in ${verdict.runs} simulated runs.`);
    print(nextStep(scratch, EXERCISES.indexOf(exercise)));
    return;
  }
  process.exitCode = 1;
  print(`${report(exercise, verdict)}\n`);
  if (verdict.steps.length > 0) {
    writeFileSync(page, await tracePage(exercise, verdict));
    print(`Step through it: ${pathToFileURL(page).href}`);
  }
  print(`Read ${lessonOf(exercise)}`);
}

async function startQueue(scratch: Scratch, nodes: string | undefined): Promise<void> {
  if (nodes !== undefined) exitWithUsage("The queue always has three nodes. Omit --nodes.", USAGE);
  const progress = scratch.progressOf(RAFT_NODE);
  if (progress === "not started")
    exitWithUsage('The queue needs your Raft node. Start with "election".', USAGE);
  const file = scratch.fileOf(RAFT_NODE);
  print(
    `Starting three nodes on ${shortPath(file)}${progress === "passed" ? "" : ' (has not passed "replication")'}`,
  );
  await runQueue({ exercise: RAFT_NODE, file }).catch((error: unknown) => {
    print((error as Error).message);
    process.exit(1);
  });
}

async function startMesh(
  scratch: Scratch,
  names: readonly string[],
  nodes: string | undefined,
): Promise<void> {
  const isStarted = (exercise: Exercise): boolean => scratch.progressOf(exercise) !== "not started";
  const rules = EXERCISES.filter(({ kind }) => kind === "rule");
  const ruleNames = rules.map(({ name }) => name).join(", ");
  const exercises =
    names.length > 0 ? [...new Set(names)].map(exerciseNamed) : rules.filter(isStarted);
  if (exercises.some(({ kind }) => kind !== "rule"))
    exitWithUsage(`A mesh runs only these rules: ${ruleNames}.`, USAGE);
  const missing = exercises.find((exercise) => !isStarted(exercise));
  if (missing !== undefined) exitWithUsage(`You have not started "${missing.name}" yet.`, USAGE);
  if (exercises.length === 0) exitWithUsage(`Start one of these rules first: ${ruleNames}.`, USAGE);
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
