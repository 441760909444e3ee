// A bundler plugin that puts the learner's code in place of the real code. No source file is modified.
import path from "node:path";
import type { Plugin } from "rolldown";
import { packageRoot } from "../../src/bootstrap/setup.mjs";
import { findImplementation, parse } from "../cli/declarations.js";
import type { Solution, Target } from "../exercises.js";

const PROBE = path.join(packageRoot, "lab/rules/probe.ts");

/** In "probe" mode, a check also observes each call. */
export function substitute(solutions: readonly Solution[], mode: "replace" | "probe"): Plugin {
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

function patch(code: string, target: Target, file: string, mode: "replace" | "probe"): string {
  const { name } = target;
  const node = findImplementation(parse(target.file, code), name);
  const lines = [`import { ${name} as learner$${name} } from ${JSON.stringify(file)};`];
  if (mode === "replace") {
    lines.push(`export const ${name} = learner$${name};`);
  } else {
    const probe = node.getText().startsWith("export class") ? "probeClass" : "probeFunction";
    lines.push(
      `import { ${probe} as probe$${name} } from ${JSON.stringify(PROBE)};`,
      `export const ${name} = probe$${name}("${name}", learner$${name});`,
    );
  }
  return code.slice(0, node.getStart()) + lines.join("\n") + code.slice(node.end);
}
