// How a benchmark reads its options, and how it ends where something is wrong.
import { inspect } from "node:util";
import { Command } from "commander";
import { exitCodeOf, exitLineOf, reasonLineOf } from "../../src/cli/exit.js";
import { printError } from "../../src/cli/terminal/output.js";
import { isInterrupted } from "./interrupted.js";

/** Options of every benchmark that compares. */
export interface OutputOptions {
  readonly json?: string;
  readonly svg?: string;
}

/** A benchmark that can write what it measured to files. */
export function benchmark(name: string, description: string): Command {
  return new Command(`npm run bench -- ${name}`)
    .description(description)
    .option("--json <file>", "write every round's results and the machine details as JSON")
    .option("--svg <file>", "write a chart as SVG")
    .showHelpAfterError("Use --help to list the options.");
}

/** Runs it with what stands behind its name on the command line. */
export async function run(command: Command): Promise<void> {
  try {
    await command.parseAsync(process.argv.slice(3), { from: "user" });
  } catch (error) {
    if (isInterrupted()) return;
    const isExpected = exitLineOf(error) !== undefined;
    printError(isExpected || !(error instanceof Error) ? reasonLineOf(error) : inspect(error));
    process.exitCode = exitCodeOf(error);
  }
}
