// `taskmesh transfer`: hands leadership over.
import type { Command } from "commander";
import { askGateway, clientCommand, type ClientOptions, gatewayOf } from "../../context.js";
import { objectOf, textOf } from "../../connect/gateway-client.js";
import { print, printJson } from "../../terminal/output.js";

/** The command `transfer`. */
export function transferCommand(): Command {
  return clientCommand("transfer", "transfer leadership to another voter")
    .argument("[node]", "voter ID, such as n2 (default: the most up-to-date voter)")
    .action((to: string | undefined, options: ClientOptions) => transfer(to, options));
}

async function transfer(to: string | undefined, options: ClientOptions): Promise<void> {
  const answer = await askGateway(gatewayOf(options), "/cluster/transfer", {
    method: "POST",
    ...(to === undefined ? {} : { body: { to } }),
  });
  if (options.json === true) {
    printJson(answer);
    return;
  }
  const { id, term } = objectOf(answer["leader"]);
  print(`${textOf(id)} is the leader in term ${textOf(term)}`);
}
