// Lets a command call the mesh that a connection string names, instead of the one in the configuration.
import type { Command } from "commander";
import { CONNECTION_STRING_VARIABLE } from "../../contract/input/connection-string.js";
import { parseHostPort } from "../../contract/input/host-port.js";
import { optionsOfString, type StringOptions } from "../../sdk/client/connection-string.js";
import { messageOf, usageError } from "../../tooling/exit.js";

const FLAG = "--connection-string";
/** The options with which a command names a mesh itself. */
const LOCATION_OPTIONS = ["config", "url", "node", "nodes"];

/** Adds the flag, which defaults to the variable. */
export function withConnectionString<T extends Command>(command: T): T {
  const help = `taskmesh:// URL with the nodes, token and CA (default: ${CONNECTION_STRING_VARIABLE})`;
  return command.option(`${FLAG} <url>`, help).hook("preAction", () => {
    command.setOptionValue("connectionString", connectionStringFor(command.opts()));
  });
}

/** The flag's value, or else the variable's, unless another flag names a mesh, which must not get its token. */
export function connectionStringFor(
  options: Readonly<Record<string, string | undefined>>,
): string | undefined {
  const namesMesh = LOCATION_OPTIONS.some((name) => options[name] !== undefined);
  const variable = namesMesh
    ? undefined
    : process.env[CONNECTION_STRING_VARIABLE]?.trim() || undefined;
  return options["connectionString"] ?? variable;
}

/** @throws ExitError if the string is invalid */
export function connectionOf(text: string): StringOptions {
  const isVariable = text === process.env[CONNECTION_STRING_VARIABLE]?.trim();
  try {
    return optionsOfString(text, isVariable ? CONNECTION_STRING_VARIABLE : FLAG);
  } catch (error) {
    throw usageError(messageOf(error));
  }
}

/** The string names no gateways, but every machine runs one next to its node. */
export function gatewayHostsOf({ nodes }: StringOptions): readonly string[] {
  return [...new Set(nodes.flatMap((node) => parseHostPort(node)?.host ?? []))];
}
