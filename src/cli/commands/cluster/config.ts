// `taskmesh config`: validates the effective configuration, or shows it with the source of each value.
import { Command } from "commander";
import { configLeaves } from "../../../platform/config/leaves.js";
import type { LoadedConfig, ValueSource } from "../../../platform/config/load.js";
import { maskedValue } from "../../../platform/config/explain.js";
import { baseCommand, type CommonOptions, configOf, serverConfigOf } from "../../context.js";
import { paint, print, printJson, printLines } from "../../terminal/output.js";
import { table } from "../../terminal/table.js";
import { valueAt } from "../../../contract/presentation.js";

interface ConfigOptions extends CommonOptions {
  readonly json?: boolean;
  readonly set?: boolean;
}

/** Options belong to the subcommands, so they follow the subcommand's name. */
export function configCommand(): Command {
  return new Command("config")
    .description("validate or show the configuration")
    .addCommand(
      baseCommand("check", "validate the config file and environment, printing one line per error")
        .option("--json", "print the result as JSON")
        .action(check),
    )
    .addCommand(
      baseCommand("show", "show each effective value and its source, with passwords masked")
        .option("--json", "print as JSON")
        .option("--set", "show only values set in the file or environment")
        .action(show),
    );
}

// Loading the config throws on errors, which are reported as for any command.
function check(options: ConfigOptions): void {
  const { file } = serverConfigOf(options);
  if (options.json === true) printJson({ valid: true, file: file ?? null });
  else print(`${paint("green", "valid")}: ${fileText(file)} and the environment`);
}

function show(options: ConfigOptions): void {
  const loaded = configOf(options);
  const values = configLeaves
    .map(({ path }) => valueOf(loaded, path))
    .filter(({ source }) => options.set !== true || source.kind !== "default");
  if (options.json === true) {
    const entries = values.map(({ key, value, source }) => [key, { value, ...source }] as const);
    printJson({ file: loaded.file ?? null, values: Object.fromEntries(entries) });
    return;
  }
  print(paint("dim", fileText(loaded.file)));
  const rows = values.map(({ key, value, source }) => [
    key,
    value === null ? "" : JSON.stringify(value),
    source.kind === "default" ? paint("dim", "default") : (source.place ?? source.kind),
  ]);
  printLines(table(["KEY", { title: "VALUE", minWidth: 16 }, "SOURCE"], rows));
}

interface ShownValue {
  readonly key: string;
  /** Null for a value that is not set and has no default. */
  readonly value: unknown;
  readonly source: ValueSource;
}

function valueOf({ config, sourceOf }: LoadedConfig, path: readonly string[]): ShownValue {
  const key = path.join(".");
  return { key, value: maskedValue(path, valueAt(config, key)) ?? null, source: sourceOf(path) };
}

function fileText(file: string | undefined): string {
  return file ?? "no config file: defaults";
}
