import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import ts from "typescript";
import { afterAll, describe, expect, test } from "vitest";
import { packageRoot } from "../../../src/bootstrap/setup.mjs";
import { withBodies } from "../../support/lab-solutions.js";
import { findImplementation, parse } from "../../../lab/cli/declarations.js";
import { EXERCISES, lessonOf } from "../../../lab/exercises.js";
import { stubOf } from "../../../lab/cli/stub.js";

const directory = mkdtempSync(path.join(tmpdir(), "taskmesh-lab-test-"));
afterAll(() => rmSync(directory, { recursive: true }));

const read = (file: string): string => readFileSync(path.join(packageRoot, file), "utf8");

describe.each(EXERCISES)("$name", (exercise) => {
  test("the stub has each target's contract and none of its code", () => {
    const stub = parse("stub.ts", stubOf(exercise));

    for (const { name } of exercise.targets) {
      expect(ts.getJSDocCommentsAndTags(findImplementation(stub, name))).toHaveLength(1);
    }
    expect(stub.text).not.toMatch(/^\s*(return|const|import) |#\w/m);
  });

  test("its lesson gives its command, and the course lists it with that lesson", () => {
    expect(read(lessonOf(exercise))).toContain(`npm run lab -- ${exercise.name}`);
    expect(read("lab/README.md")).toMatch(
      new RegExp(`${path.basename(lessonOf(exercise))}.*\`${exercise.name}\``),
    );
  });
});

test("the stubs declare every type that they use", () => {
  const bodies = Array.from({ length: 10 }, () => "throw new Error();");
  const files = EXERCISES.map(({ name }) => withBodies(directory, name, ...bodies).file);
  const program = ts.createProgram(files, { strict: true, lib: ["lib.es5.d.ts"], types: [] });

  expect(ts.getPreEmitDiagnostics(program).map(({ messageText }) => messageText)).toEqual([]);
});
