// Builds the product with the learner's code in a temporary directory, and runs `taskmesh up` from it.
import { cpSync, mkdtempSync, rmSync, symlinkSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { pathToFileURL } from "node:url";
import { build, type RolldownOptions } from "rolldown";
import { loadConfig } from "rolldown/config";
import { packageRoot } from "../../src/bootstrap/setup.mjs";
import { CompileError } from "../bundle.js";
import type { Solution } from "../exercises.js";
import { substitute } from "./substitute.js";

/** The files that the built product reads at run time, relative to its package. */
const COPIED_PATHS = ["package.json", "cluster.config.json", "dist"];
const LINKED_PATHS = ["node_modules", "proto"];
/** Files in `dist` that are rebuilt or not needed. */
const SKIPPED_FILES = /[\\/]dist[\\/]chunks$|\.d\.ts$|\.map$/;

/** Runs until the mesh is stopped. Its data is temporary too, because faulty code may corrupt it. */
export async function runMesh(
  solutions: readonly Solution[],
  upFlags: readonly string[],
): Promise<void> {
  const directory = mkdtempSync(path.join(tmpdir(), "taskmesh-lab-"));
  process.once("exit", () => rmSync(directory, { recursive: true, force: true, maxRetries: 5 }));
  await buildPackage(directory, solutions);
  process.env["TASKMESH_CHAOS_ENABLED"] ??= "true";
  const cli = pathToFileURL(path.join(directory, "dist/cli/main.js")).href;
  const { run } = (await import(cli)) as { run: (args: readonly string[]) => Promise<void> };
  await run(["up", "--data", path.join(directory, "data"), ...upFlags]);
}

async function buildPackage(directory: string, solutions: readonly Solution[]): Promise<void> {
  for (const name of COPIED_PATHS) {
    cpSync(path.join(packageRoot, name), path.join(directory, name), {
      recursive: true,
      filter: (file) => !SKIPPED_FILES.test(file),
    });
  }
  for (const name of LINKED_PATHS)
    symlinkSync(path.join(packageRoot, name), path.join(directory, name));
  const config = (await loadConfig(
    path.join(packageRoot, "rolldown.config.ts"),
  )) as RolldownOptions;
  if (Array.isArray(config.output)) throw new Error("rolldown.config.ts must have one output");
  try {
    await build({
      ...config,
      logLevel: "silent",
      plugins: [substitute(solutions, "replace"), config.plugins],
      output: { ...config.output, dir: path.join(directory, "dist") },
    });
  } catch (error) {
    throw new CompileError(error);
  }
}
