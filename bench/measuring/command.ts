// Parses a benchmark's options and reports its errors.
import { inspect } from "node:util";
import { Command } from "commander";
import { exitCodeOf, exitLineOf, reasonLineOf } from "../../src/tooling/exit.js";
import { printError } from "../../src/cli/terminal/output.js";
import { isInterrupted } from "./interrupted.js";

/** Options shared by all comparison benchmarks. */
export interface OutputOptions {
  readonly json?: string;
  readonly svg?: string;
}

/** Creates a benchmark command with options that write the results to files. */
export function benchmark(name: string, description: string): Command {
  return new Command(`npm run bench -- ${name}`)
    .description(description)
    .option("--json <file>", "write every round's results and the machine details as JSON")
    .option("--svg <file>", "write a chart as SVG")
    .showHelpAfterError("Use --help to list the options.");
}

/** Runs the command with the arguments that follow the benchmark's name. */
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
