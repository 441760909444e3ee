// Bundles one of the lab's programs with the learner's file.
import { symlinkSync } from "node:fs";
import path from "node:path";
import { stripVTControlCharacters } from "node:util";
import { build } from "rolldown";
import { packageRoot } from "../src/bootstrap/setup.mjs";
import type { Solution } from "./exercises.js";
import { substitute } from "./rules/substitute.js";

const ENTRY = "lab-entry";

/** The learner's file cannot be bundled. The message holds the bundler's diagnostics. */
export class CompileError extends Error {
  override readonly name = "CompileError";

  constructor(cause: unknown) {
    const text = cause instanceof Error ? cause.message : String(cause);
    super(stripVTControlCharacters(text).trim(), { cause });
  }
}

/**
 * @param program a module, relative to `lab`, whose `main` is called with the learner's exports and the
 *   scenario's `runs`
 * @param output a file in an empty directory
 * @throws CompileError
 */
export async function bundle(program: string, solution: Solution, output: string): Promise<void> {
  const names = solution.exercise.targets.map(({ name }) => name).join(", ");
  const entry = [
    `import { main } from ${JSON.stringify(path.join(packageRoot, "lab", program))};`,
    `import { ${names} } from ${JSON.stringify(solution.file)};`,
    `import { runs } from ${JSON.stringify(path.join(packageRoot, "lab", solution.exercise.scenario))};`,
    `await main({ ${names} }, runs);`,
  ].join("\n");
  symlinkSync(
    path.join(packageRoot, "node_modules"),
    path.join(path.dirname(output), "node_modules"),
  );
  try {
    await build({
      input: ENTRY,
      platform: "node",
      logLevel: "silent",
      external: [/^@grpc\//],
      // A check reaches gRPC only through unused generated code, and need not load it.
      treeshake: { moduleSideEffects: "no-external" },
      plugins: [
        {
          name: ENTRY,
          resolveId: (id) => (id === ENTRY ? id : null),
          load: (id) => (id === ENTRY ? entry : null),
        },
        solution.exercise.kind === "rule" && substitute([solution], "probe"),
      ],
      output: { file: output, sourcemap: "inline" },
    });
  } catch (error) {
    throw new CompileError(error);
  }
}
