// Writes solution files for the lab's tests.
import { readFileSync, writeFileSync } from "node:fs";
import path from "node:path";
import { check } from "../../lab/check/check.js";
import type { Failure } from "../../lab/check/verdict.js";
import { PLACEHOLDER, stubOf } from "../../lab/cli/stub.js";
import { type Exercise, findExercise, type Solution } from "../../lab/exercises.js";
import { packageRoot } from "../../src/bootstrap/setup.mjs";

/** A piece of a correct solution, and its replacement. */
export type Edit = readonly [string | RegExp, string];

function exerciseNamed(name: string): Exercise {
  const exercise = findExercise(name);
  if (exercise === undefined) throw new Error(`there is no exercise "${name}"`);
  return exercise;
}

/** The starter file, with its bodies filled in order. */
export function withBodies(directory: string, name: string, ...bodies: string[]): Solution {
  const exercise = exerciseNamed(name);
  const code = bodies.reduce((text, body) => text.replace(PLACEHOLDER, body), stubOf(exercise));
  return writeSolution(directory, exercise, code);
}

/** A project's solution, or copies of the product's source for a rule, with optional edits. */
export function withSolution(directory: string, name: string, ...edits: readonly Edit[]): Solution {
  const exercise = exerciseNamed(name);
  const { kind, fileName, targets } = exercise;
  const files =
    kind === "project" ? [`lab/solutions/${fileName}`] : targets.map(({ file }) => file);
  let sources = files.map((file) => withAbsoluteImports(path.join(packageRoot, file)));
  for (const [text, replacement] of edits) {
    const edited = sources.map((source) => source.replace(text, replacement));
    if (edited.join() === sources.join())
      throw new Error(`the solution of "${name}" does not contain: ${String(text)}`);
    sources = edited;
  }
  if (kind === "project") return writeSolution(directory, exercise, sources.join());
  const exports = targets.map((target, at) => {
    writeFileSync(path.join(directory, `${target.name}.ts`), sources[at] ?? "");
    return `export { ${target.name} } from "./${target.name}.js";`;
  });
  return writeSolution(directory, exercise, exports.join("\n"));
}

export async function failureOf(solution: Solution): Promise<Failure> {
  const verdict = await check(solution);
  if (verdict.kind === "passed") throw new Error("the check passed");
  return verdict;
}

/** A file's source, with its relative imports made absolute. */
function withAbsoluteImports(file: string): string {
  return readFileSync(file, "utf8").replace(/(?<=from )"(\.[^"]+)\.js"/g, (_, module: string) =>
    JSON.stringify(path.resolve(path.dirname(file), `${module}.ts`)),
  );
}

function writeSolution(directory: string, exercise: Exercise, code: string): Solution {
  const file = path.join(directory, exercise.fileName);
  writeFileSync(file, code);
  return { exercise, file };
}
