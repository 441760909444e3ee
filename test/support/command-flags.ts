// Flag parsing and output for the test commands of `npm run`.
import { parseArgs, type ParseArgsConfig } from "node:util";

type FlagOptions = NonNullable<ParseArgsConfig["options"]>;

export const print = (line: string): void => {
  process.stdout.write(`${line}\n`);
};

/** Prints an error and the usage, without a stack trace, and exits. */
export function exitWithUsage(line: string, usage: string): never {
  process.stderr.write(`${line}\n${usage}\n`);
  process.exit(2);
}

/** Parses the process's flags and rejects unknown ones. */
export function readFlags<Options extends FlagOptions>(options: Options, usage: string) {
  try {
    return parseArgs({ options }).values;
  } catch (error) {
    return exitWithUsage(error instanceof Error ? error.message : String(error), usage);
  }
}

/** Returns a function that parses a numeric flag, and exits with the usage if it is out of range. */
export function numberReader(usage: string) {
  return (name: string, text: string, min: number, max: number): number => {
    const value = Number(text);
    if (value >= min && value <= max) return value;
    return exitWithUsage(`--${name} ${text}: expected a number from ${min} to ${max}`, usage);
  };
}
