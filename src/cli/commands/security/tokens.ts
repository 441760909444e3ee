// `taskmesh tokens`: declares the commands that create, list and revoke access tokens.
import { Command } from "commander";
import { baseCommand, type CliCommand } from "../../context.js";

import type { TokensOptions } from "./token-actions.js";

/** Loaded on demand, because it includes the gRPC client. */
const actions = () => import("./token-actions.js");

/** Options follow the subcommand name. */
export function tokensCommand(): Command {
  return new Command("tokens")
    .description("create, list and revoke authentication tokens")
    .addCommand(
      fileCommand(
        "add",
        "create a token for the whole mesh; it is printed once, and only its hash is stored",
      )
        .argument("<name>", "token name")
        .option(
          "--role <role>",
          "admin, monitor, or submit, read or operate, which can be scoped to queues as in " +
            "submit:mail,reports (repeatable)",
          (role: string, previous: readonly string[]) => [...previous, role],
          [],
        )
        .integer("--days <days>", "validity period (default: no expiry)", 1, 3_650)
        .option("--connection-string", "output the token as part of a connection string")
        .option(
          "--to <file>",
          "write the token to a file that only its owner can read, instead of printing it",
        )
        .addHelpText("after", "\nRole mesh is for nodes and gateways of a mesh without TLS.")
        .action(async (name: string, options: TokensOptions) =>
          (await actions()).add(name, options),
        ),
    )
    .addCommand(
      fileCommand("list", "list tokens and their roles")
        .option("--json", "print as JSON")
        .action(async (options: TokensOptions) => (await actions()).list(options)),
    )
    .addCommand(
      fileCommand("remove", "revoke a token on every machine")
        .argument("<name>", "token name")
        .action(async (name: string, options: TokensOptions) =>
          (await actions()).remove(name, options),
        ),
    );
}

function fileCommand(name: string, description: string): CliCommand {
  return baseCommand(name, description).option(
    "--file <file>",
    "token file (default: access.tokensFile, or tokens.json)",
  );
}
