// The `taskmesh outbox` command and its options.
import { Command } from "commander";
import { withConnectionString } from "../connect/named-mesh.js";
import { baseCommand, TOKEN_HELP } from "../context.js";
import type { InitOptions, RelayOptions } from "./actions.js";

const DATABASE_URL_OPTION = [
  "--database-url <url>",
  "postgresql://user:password@host:5432/database (default: DATABASE_URL)",
] as const;

export function outboxCommand(): Command {
  const init = new Command("init")
    .description("create the table taskmesh_outbox, if it does not exist")
    .option(...DATABASE_URL_OPTION)
    .option("--print", "print the SQL for a migration instead of running it")
    .action(async (options: InitOptions) => {
      await (await import("./actions.js")).init(options);
    });
  const relay = withConnectionString(
    baseCommand("relay", "turn each committed row of taskmesh_outbox into a task"),
  )
    .option(...DATABASE_URL_OPTION)
    .option("--nodes <addresses>", "host:port of nodes, comma-separated (default: from the config)")
    .option("--url <url>", "URL of a gateway to discover the nodes from")
    .option("--token <token>", TOKEN_HELP)
    .duration("--poll <time>", "longest time between reads (default: 250ms)")
    .option("--no-listen", "only poll; use this behind a transaction pooler")
    .integer("--metrics-port <port>", "serve GET /metrics", 1, 65_535)
    .option("--metrics-host <host>", "address for the metrics", "127.0.0.1")
    .action(async (options: RelayOptions) => {
      await (await import("./actions.js")).relay(options);
    });
  return new Command("outbox")
    .description("submit tasks from PostgreSQL transactions")
    .addCommand(init)
    .addCommand(relay);
}
