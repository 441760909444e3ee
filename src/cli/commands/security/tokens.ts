// `taskmesh tokens`: creates, lists and revokes access tokens.
import { writeFileSync } from "node:fs";
import path from "node:path";
import { Command } from "commander";
import type { Grant } from "../../../security/access/grants.js";
import {
  baseCommand,
  type CommonOptions,
  incompleteConfigOf,
  type CliCommand,
} from "../../context.js";
import { ExitError, usageError, errorCodeOf } from "../../exit.js";
import { paint, print, printError, printOutput } from "../../terminal/output.js";
import { table } from "../../terminal/table.js";

const DAY_MS = 86_400_000;
const DEFAULT_FILE = "tokens.json";

interface TokensOptions extends CommonOptions {
  readonly file?: string;
  readonly role: readonly string[];
  readonly days?: number;
  readonly to?: string;
  readonly json?: boolean;
}

/** Options follow the subcommand name. */
export function tokensCommand(): Command {
  return new Command("tokens")
    .description("create, list and revoke authentication tokens")
    .addCommand(
      fileCommand("add", "create a token; it is printed once, and only its hash is stored")
        .argument("<name>", "token name")
        .option(
          "--role <role>",
          "submit, read, operate or admin, optionally scoped to queues as in " +
            "submit:mail,reports (repeatable)",
          (role: string, previous: readonly string[]) => [...previous, role],
          [],
        )
        .integer("--days <days>", "validity period (default: no expiry)", 1, 3_650)
        .option(
          "--to <file>",
          "write the token to a file that only its owner can read, instead of printing it",
        )
        .addHelpText("after", "\nRole mesh is for nodes and gateways of a mesh without TLS.")
        .action(add),
    )
    .addCommand(
      fileCommand("list", "list tokens and their roles")
        .option("--json", "print as JSON")
        .action(list),
    )
    .addCommand(
      fileCommand("remove", "revoke a token; takes effect within 10 s")
        .argument("<name>", "token name")
        .action(remove),
    );
}

function fileCommand(name: string, description: string): CliCommand {
  return baseCommand(name, description).option(
    "--file <file>",
    `token file (default: access.tokensFile, or ${DEFAULT_FILE})`,
  );
}

async function add(name: string, options: TokensOptions): Promise<void> {
  const { isName, NAME_RULE } = await import("../../../contract/input/identifiers.js");
  if (!isName(name)) throw usageError(`${name}: a name ${NAME_RULE}`);
  const grants = await grantsOf(options.role);
  const { newToken } = await import("../../../security/access/access-token.js");
  const { updateTokenFile } = await import("../../../security/access/token-file.js");
  const { token, record } = newToken();
  const nowMs = Date.now();
  const expiresAt =
    options.days === undefined
      ? {}
      : { expiresAt: new Date(nowMs + options.days * DAY_MS).toISOString() };
  const entry = { name, ...record, grants, createdAt: new Date(nowMs).toISOString(), ...expiresAt };
  const file = fileOf(options);
  updateTokenFile(file, (tokens) => {
    if (tokens.some((one) => one.name === name)) {
      throw new ExitError(
        `${file} already has a token for ${name}: remove it first, or choose another name`,
      );
    }
    // Write the token first, so that it is not registered if it cannot be delivered.
    if (options.to !== undefined) writeToken(options.to, token);
    return [...tokens, entry];
  });
  if (options.to === undefined) print(token);
  if (incompleteConfigOf(options).config.access.tokensFile !== file) {
    printError(`now set access.tokensFile, or TASKMESH_ACCESS_TOKENS_FILE=${file}`);
  }
}

function writeToken(to: string, token: string): void {
  try {
    writeFileSync(to, `${token}\n`, { mode: 0o600, flag: "wx" });
  } catch (error) {
    const code = errorCodeOf(error);
    throw new ExitError(`${to} cannot be written (${code}): choose another file`);
  }
}

async function grantsOf(texts: readonly string[]): Promise<readonly Grant[]> {
  const { grantsErrorOf, parseGrant, ROLES } = await import("../../../security/access/grants.js");
  const grants = texts.map((text) => {
    const grant = parseGrant(text);
    if (grant !== undefined) return grant;
    throw usageError(`--role ${text}: expected one of ${ROLES.join(", ")}`);
  });
  const problem = grantsErrorOf(grants);
  if (problem === undefined) return grants;
  throw usageError(`--role ${texts.join(" --role ") || "is missing: it"} ${problem}`);
}

async function list(options: TokensOptions): Promise<void> {
  const { readTokenFile } = await import("../../../security/access/token-file.js");
  const { grantText } = await import("../../../security/access/grants.js");
  const tokens = readTokenFile(fileOf(options));

  const entries = tokens.map(({ name, id, grants, createdAt, expiresAt = null }) => {
    return { name, id, roles: grants.map(grantText), createdAt, expiresAt };
  });

  const nowMs = Date.now();
  const rows = tokens.map(({ name, grants, createdAt, expiresAt }) => [
    name,
    grants.map(grantText).join(" "),
    createdAt.slice(0, 10),
    expiresAt === undefined
      ? "never"
      : Date.parse(expiresAt) > nowMs
        ? expiresAt.slice(0, 10)
        : paint("red", "expired"),
  ]);
  printOutput(options, { tokens: entries }, () =>
    table(["NAME", "ROLES", "CREATED", "EXPIRES"], rows),
  );
}

async function remove(name: string, options: TokensOptions): Promise<void> {
  const { updateTokenFile } = await import("../../../security/access/token-file.js");
  const file = fileOf(options);
  updateTokenFile(file, (tokens) => {
    const others = tokens.filter((one) => one.name !== name);
    if (others.length < tokens.length) return others;
    throw new ExitError(`${file} has no token for ${name}: see "taskmesh tokens list"`);
  });
  print(`${paint("green", "removed")} the token of ${name}`);
}

function fileOf(options: TokensOptions): string {
  return path.resolve(
    options.file ?? incompleteConfigOf(options).config.access.tokensFile ?? DEFAULT_FILE,
  );
}
