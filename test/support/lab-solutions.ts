// Writes solution files for the lab's tests.
import { readFileSync, writeFileSync } from "node:fs";
import path from "node:path";
import { packageRoot } from "../../src/bootstrap/setup.mjs";
import { type Exercise, findExercise } from "../../lab/exercises.js";
import { PLACEHOLDER, stubOf } from "../../lab/cli/stub.js";
import type { Solution } from "../../lab/rules/substitute.js";

export function exerciseNamed(name: string): Exercise {
  const exercise = findExercise(name);
  if (exercise === undefined) throw new Error(`there is no exercise "${name}"`);
  return exercise;
}

/** The stub, with its bodies filled in order. */
export function withBodies(directory: string, name: string, ...bodies: string[]): Solution {
  const exercise = exerciseNamed(name);
  const code = bodies.reduce((text, body) => text.replace(PLACEHOLDER, body), stubOf(exercise));
  return writeSolution(directory, exercise, code);
}

/** Re-exports copies of the real source files, optionally with one piece of text replaced. */
export function withRealCode(
  directory: string,
  name: string,
  edit: readonly [string, string] = ["", ""],
): Solution {
  const exercise = exerciseNamed(name);
  const sources = exercise.targets.map(({ file }) =>
    withAbsoluteImports(path.join(packageRoot, file)),
  );
  if (!sources.some((source) => source.includes(edit[0]))) {
    throw new Error(`the source of "${name}" no longer contains: ${edit[0]}`);
  }
  const exports = exercise.targets.map((target, at) => {
    writeFileSync(path.join(directory, `${target.name}.ts`), sources[at]?.replace(...edit) ?? "");
    return `export { ${target.name} } from "./${target.name}.js";`;
  });
  return writeSolution(directory, exercise, exports.join("\n"));
}

/** A file's source, with its relative imports made absolute. */
function withAbsoluteImports(file: string): string {
  return readFileSync(file, "utf8").replace(/(?<=from )"(\.[^"]+)\.js"/g, (_, module: string) =>
    JSON.stringify(path.resolve(path.dirname(file), `${module}.ts`)),
  );
}

function writeSolution(directory: string, exercise: Exercise, code: string): Solution {
  const file = path.join(directory, `${exercise.name}.ts`);
  writeFileSync(file, code);
  return { exercise, file };
}
