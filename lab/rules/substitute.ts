// A bundler plugin that puts the learner's code in place of the real code. No source file is modified.
import path from "node:path";
import { stripVTControlCharacters } from "node:util";
import type { Plugin } from "rolldown";
import { packageRoot } from "../../src/bootstrap/setup.mjs";
import { findImplementation, parse } from "../cli/declarations.js";
import type { Exercise, Target } from "../exercises.js";

export interface Solution {
  readonly exercise: Exercise;
  /** The absolute path of the learner's file. */
  readonly file: string;
}

/** The learner's file cannot be bundled. The message holds the bundler's diagnostics. */
export class CompileError extends Error {
  override readonly name = "CompileError";

  constructor(cause: unknown) {
    const text = cause instanceof Error ? cause.message : String(cause);
    super(stripVTControlCharacters(text).trim(), { cause });
  }
}

const PROBE = path.join(packageRoot, "lab/rules/probe.ts");

/** In "compare" mode, the probe also runs the real code and records where the results differ. */
export function substitute(solutions: readonly Solution[], mode: "replace" | "compare"): Plugin {
  return {
    name: "lab-substitute",
    transform(original, id) {
      let code = original;
      for (const { exercise, file } of solutions) {
        for (const target of exercise.targets) {
          if (path.join(packageRoot, target.file) === id) code = patch(code, target, file, mode);
        }
      }
      return code === original ? null : { code, map: null };
    },
  };
}

function patch(code: string, target: Target, file: string, mode: "replace" | "compare"): string {
  const { name } = target;
  const node = findImplementation(parse(target.file, code), name);
  const real = node.getText().replace(/^export /, "");
  const lines = [`import { ${name} as learner$${name} } from ${JSON.stringify(file)};`];
  if (mode === "replace") {
    lines.push(`export const ${name} = learner$${name};`);
  } else {
    const compare = real.startsWith("class") ? "compareClass" : "compareFunction";
    lines.push(
      `import { ${compare} as compare$${name} } from ${JSON.stringify(PROBE)};`,
      `export const ${name} = compare$${name}("${name}", ${real}, learner$${name});`,
    );
  }
  return code.slice(0, node.getStart()) + lines.join("\n") + code.slice(node.end);
}
