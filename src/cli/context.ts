// Helpers shared by all commands: common options, option parsers, configuration and the gateway client.
import { Command, Option } from "commander";
import { parseInstant, parseTime } from "../contract/input/date-time.js";
import type { Override } from "../platform/config/environment.js";
import { type LoadedConfig, loadConfig } from "../platform/config/load.js";
import { usageError } from "../tooling/exit.js";
import {
  type CallOptions,
  type GatewayClient,
  gatewayClient,
  objectsOf,
  textOf,
} from "../tooling/gateway-client.js";
import { print, printError, printJson, printNextCursor, printLines } from "./terminal/output.js";
import { fetchOf, type ClientConfig } from "../tooling/credentials.js";
import { gatewayUrlsOf, searchingGateway } from "./connect/gateway-search.js";
import { connectionOf, withConnectionString } from "./connect/named-mesh.js";
import { withLocalRedisPassword } from "../launcher/redis/redis-password.js";
import { withProgress } from "./terminal/progress.js";
import { DURATION_RULE, parseDurationMs } from "../contract/input/duration.js";
import type { TaskPage } from "../contract/resources/responses.js";

/** Options that every command has. */
export interface CommonOptions {
  readonly config?: string;
  readonly verbose?: boolean;
}

/** Options of the commands that talk to a gateway. */
export interface ClientOptions extends CommonOptions {
  readonly connectionString?: string | undefined;
  readonly url?: string;
  readonly token?: string;
  readonly json?: boolean;
}

/** A command with validated options. Their errors name the flag. */
export class CliCommand extends Command {
  /** Rejects a repeated option, unless its help calls it repeatable. The last value would replace the others. */
  override addOption(option: Option): this {
    let count = 0;
    const isCollected = option.variadic || option.description.includes("(repeatable)");
    this.on(`option:${option.name()}`, () => {
      count += 1;
      if (count > 1 && option.required && !isCollected)
        throw usageError(
          `--${option.name()} is given more than once: give it once, with commas if it takes a list`,
        );
    });
    return super.addOption(option);
  }

  integer(flags: string, help: string, min: number, max: number, fallback?: number): this {
    return this.option(flags, help, integerParser(flagOf(flags), min, max), fallback);
  }

  duration(flags: string, help: string): this {
    return this.option(flags, help, durationParser(flagOf(flags)));
  }

  time(flags: string, help: string, direction?: "past", fallback?: string): this {
    return this.option(flags, help, dateTimeParser(flagOf(flags), direction), fallback);
  }

  choice(flags: string, help: string, choices: readonly string[]): this {
    return this.addOption(new Option(flags, help).choices(choices));
  }
}

const flagOf = (flags: string): string => flags.replace(/ .*/, "");

export const TOKEN_HELP = "access token (default: TASKMESH_TOKEN, or the file TASKMESH_TOKEN_FILE)";

/** Creates a command with the common options. */
export function baseCommand(name: string, description: string): CliCommand {
  return new CliCommand(name)
    .description(description)
    .option(
      "--config <file>",
      "config file (default: cluster.config.json in the working directory or the package)",
    )
    .option("--verbose", "show stack traces for unexpected errors");
}

/** Creates a command that talks to a gateway. */
export function clientCommand(name: string, description: string): CliCommand {
  return withConnectionString(baseCommand(name, description))
    .option("--url <url>", "gateway URL (default: from the config)")
    .option("--token <token>", TOKEN_HELP)
    .option("--json", "print the response as JSON");
}

/** Loads the configuration of a client command. Unknown TASKMESH_ variables are not errors here. */
export function configOf(
  options: CommonOptions & { readonly connectionString?: unknown },
  flags: readonly Override[] = [],
): LoadedConfig & { readonly config: ClientConfig } {
  const { config: file, connectionString: text } = options;
  const loaded = loadConfig({
    file,
    flags,
    allowsUnknownVariables: true,
    onWarning: warnOnce,
  });
  const connection = typeof text === "string" ? connectionOf(text) : undefined;
  return { ...loaded, config: { ...withLocalRedisPassword(loaded.config), connection } };
}

/**
 * The configuration of a server. `flags` override the environment and the file. Unknown TASKMESH_ variables are
 * errors here, because a misspelled one could leave TLS or access control off.
 */
export function serverConfigOf(
  options: CommonOptions,
  flags: readonly Override[] = [],
  { isLocal = false } = {},
): LoadedConfig {
  // A child of `up` would repeat the warnings of its parent.
  const onWarning = process.send === undefined ? warnOnce : undefined;
  const loaded = loadConfig({ file: options.config, flags, isLocal, onWarning });
  return { ...loaded, config: withLocalRedisPassword(loaded.config) };
}

/** The override of a setting such as "nodes.id" by a flag. Empty if the flag was not given. */
export function flagOverride(flag: string, setting: string, value: unknown): Override[] {
  return value === undefined ? [] : [{ variable: flag, path: setting.split("."), value }];
}

const printedWarnings = new Set<string>();

function warnOnce(warning: string): void {
  if (!printedWarnings.has(warning)) printError(`taskmesh: WARNING: ${warning}`);
  printedWarnings.add(warning);
}

/**
 * Like `configOf`, for the commands that create keys, tokens and certificates. It accepts a configuration that
 * requires them before they exist.
 */
export function incompleteConfigOf(options: CommonOptions): LoadedConfig {
  return loadConfig({
    file: options.config,
    isIncomplete: true,
    allowsUnknownVariables: true,
    onWarning: warnOnce,
  });
}

/** Returns a client for the gateway in `--url`, or else that of the connection string or the configuration. */
export function gatewayOf(options: ClientOptions): GatewayClient {
  const loaded = configOf(options);
  const { config } = loaded;
  const urls = options.url === undefined ? gatewayUrlsOf(loaded) : [options.url];
  const needsSearch =
    options.url === undefined && (config.connection !== undefined || urls.length > 1);
  if (needsSearch) return searchingGateway(config, urls, options.token);
  return gatewayClient(urls[0] ?? "", fetchOf(config, options.token));
}

/** Calls a gateway. A terminal shows a progress message if the response is slow, such as during an election. */
export function callGateway<Body>(
  gateway: GatewayClient,
  path: string,
  call?: CallOptions,
): Promise<Body> {
  return withProgress(`waiting for a response from ${gateway.url}`, () =>
    gateway.call<Body>(path, call),
  );
}

/** Options of the commands that list one page. */
export interface PageOptions extends ClientOptions {
  readonly limit?: number;
  readonly cursor?: string;
}

/** Prints a page and the cursor of the next one, or `emptyText` if it has no items. */
export function printPage<Item extends object>(
  options: ClientOptions,
  page: Pick<TaskPage, "nextCursor" | "retained">,
  items: readonly Item[],
  emptyText: string,
  format: (items: readonly Item[]) => readonly string[],
): void {
  if (options.json === true) printJson(page);
  else if (objectsOf(items).length === 0) {
    print(emptyText);
    printRetained(page);
  } else {
    printLines(format(objectsOf(items)));
    printNextCursor(textOf(page.nextCursor));
  }
}

/** Prints how far back the records reach. It goes to standard error, because scripts compare the output. */
export function printRetained({ retained }: Pick<TaskPage, "retained">): void {
  if (retained !== undefined) printError(textOf(retained.message));
}

/** Parses an integer option from `min` to `max`. */
export function integerParser(flag: string, min: number, max: number): (text: string) => number {
  return (text) => {
    const value = text.trim() === "" ? Number.NaN : Number(text);
    if (Number.isInteger(value) && value >= min && value <= max) return value;
    throw usageError(`${flag} ${text}: expected an integer from ${min} to ${max}`);
  };
}

/** Prints a warning about the user's input to standard error. */
export function warn(message: string): void {
  printError(`taskmesh: warning: ${message}`);
}

/** Parses a duration option such as `250ms` or `1h30m` into milliseconds. */
export function durationParser(flag: string): (text: string) => number {
  return (text) => {
    const ms = parseDurationMs(text);
    if (ms === undefined) throw usageError(`${flag} ${text}: ${DURATION_RULE}`);
    return ms;
  };
}

/** Validates a time option. A duration such as `8h` becomes a date, so that every page of a call uses the same one. */
export function dateTimeParser(
  flag: string,
  direction: "past" | "future" = "future",
): (text: string) => string {
  return (text) => {
    if (parseInstant(text).kind === "time") return text;
    const parsed = parseTime(text, direction, Date.now());
    if (parsed.kind === "time") return new Date(parsed.atMs).toISOString();
    throw usageError(`${flag} ${text}: it ${parsed.reason}`);
  };
}
