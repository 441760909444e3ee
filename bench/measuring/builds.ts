// Lets a benchmark compare this build with another one.
import { existsSync } from "node:fs";
import path from "node:path";
import { InvalidArgumentError, Option } from "commander";

const CLI_ENTRY = "dist/cli/child.js";

/** @param checkout a built clone */
export function cliEntryOf(checkout: string): string {
  return path.join(checkout, CLI_ENTRY);
}

/** The option's value is an absolute path. */
export function baselineOption(): Option {
  const description = "also run this built clone, such as an earlier release";
  return new Option("--baseline <directory>", description).argParser((checkout) => {
    if (existsSync(cliEntryOf(checkout))) return path.resolve(checkout);
    throw new InvalidArgumentError(`It has no ${CLI_ENTRY}; run "npm run setup" there.`);
  });
}
