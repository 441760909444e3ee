// `taskmesh chaos`: cuts or slows the links between nodes, the gateway and Redis, and freezes or kills node
// processes.
import { Command } from "commander";
import type { LinkList, LinkChangeResult } from "../../../rpc/links/link-control.js";
import {
  callGateway,
  clientCommand,
  type ClientOptions,
  durationParser,
  gatewayOf,
  type CliCommand,
} from "../../context.js";
import { usageError } from "../../../tooling/exit.js";
import { objectsOf, textOf } from "../../../tooling/gateway-client.js";
import { paint, print, printError, printJson, printLines } from "../../terminal/output.js";
import { table } from "../../terminal/table.js";

interface ImpairOptions extends ClientOptions {
  readonly oneWay?: boolean;
  readonly for?: number;
  readonly jitter?: number;
}

type Link = LinkList["links"][number];
type Fault = { readonly [Name in keyof Link]?: Link[Name] | undefined };

const LINKS_PATH = "/chaos/links";
const CHAOS_PATH = "/chaos";
const PEER_HELP = 'a node such as n2, "gateway" or "redis"';

/** Options belong to the subcommands, so they follow the subcommand's name. */
export function chaosCommand(): Command {
  return new Command("chaos")
    .description("inject and heal link and node faults (requires chaos.enabled)")
    .addCommand(
      impairCommand("cut", "block all traffic between two peers").action(
        (a: string, b: string, options: ImpairOptions) => impair(a, b, { cut: true }, options),
      ),
    )
    .addCommand(
      impairCommand("delay", "delay traffic between two peers")
        .argument("<time>", "added latency: 200ms, 1s", durationParser("<time>"))
        .duration("--jitter <time>", "maximum additional random delay")
        .action((a: string, b: string, delayMs: number, options: ImpairOptions) =>
          impair(a, b, { delayMs, jitterMs: options.jitter }, options),
        ),
    )
    .addCommand(
      impairCommand("drop", "drop messages between two peers")
        .argument("<share>", "fraction of messages to drop: 10%, 0.1", parseFraction)
        .action((a: string, b: string, loss: number, options: ImpairOptions) =>
          impair(a, b, { loss }, options),
        ),
    )
    .addCommand(timedNodeCommand("freeze", "suspend a node's process"))
    .addCommand(nodeCommand("resume", "resume a frozen node"))
    .addCommand(timedNodeCommand("kill", "kill a node's process without restarting it"))
    .addCommand(nodeCommand("restart", "kill a node's process and start it again"))
    .addCommand(
      clientCommand("heal", "heal both directions between two peers, or all links and nodes")
        .argument("[a]", PEER_HELP)
        .argument("[b]", PEER_HELP)
        .action(heal),
    )
    .addCommand(clientCommand("list", "list injected link faults").action(list));
}

function impairCommand(name: string, description: string): CliCommand {
  return clientCommand(name, description)
    .argument("<a>", PEER_HELP)
    .argument("<b>", PEER_HELP)
    .option("--one-way", "affect only traffic from the first peer to the second")
    .duration("--for <time>", "heal automatically after this time: 500ms, 10s, 5m");
}

function nodeCommand(action: string, description: string): CliCommand {
  return clientCommand(action, description)
    .argument("<node>", "a node started by `taskmesh up`, such as n2")
    .action(async (id: string, options: ImpairOptions) => {
      const path = `${CHAOS_PATH}/nodes/${encodeURIComponent(id)}`;
      const body = { action, forMs: options.for };
      const response = await callGateway<object>(gatewayOf(options), path, {
        method: "POST",
        body,
      });
      const time = options.for === undefined ? "" : `, for ${options.for} ms`;
      printResponse(response, options, `${id}: ${action}${time}`);
    });
}

function timedNodeCommand(action: string, description: string): Command {
  return nodeCommand(action, description).duration(
    "--for <time>",
    "undo automatically after this time: 500ms, 10s, 5m",
  );
}

async function impair(
  from: string,
  to: string,
  impairment: Fault,
  options: ImpairOptions,
): Promise<void> {
  const both = options.oneWay !== true;
  const body = { from, to, both, ...impairment, forMs: options.for };
  const response = await callGateway<LinkChangeResult>(gatewayOf(options), LINKS_PATH, {
    method: "PUT",
    body,
  });
  const time = options.for === undefined ? "until it is healed" : `for ${options.for} ms`;
  const link = `${from} ${both ? "<->" : "->"} ${to}`;
  printResponse(
    response,
    options,
    `${link}: ${describeFault(body)} ${time}, applied at ${peersOf(response)}`,
  );
}

async function heal(
  a: string | undefined,
  b: string | undefined,
  options: ClientOptions,
): Promise<void> {
  if (a !== undefined && b === undefined) {
    throw usageError("specify both ends of the link, or neither for all links");
  }
  const query = new URLSearchParams({ from: a ?? "", to: b ?? "", both: "true" });
  const path = a === undefined ? CHAOS_PATH : `${LINKS_PATH}?${query.toString()}`;
  const response = await callGateway<LinkChangeResult>(gatewayOf(options), path, {
    method: "DELETE",
  });
  const link = a === undefined ? "every link and node" : `${a} <-> ${b ?? ""}`;
  printResponse(response, options, `${link}: healed at ${peersOf(response)}`);
}

async function list(options: ClientOptions): Promise<void> {
  const response = await callGateway<LinkList>(gatewayOf(options), LINKS_PATH);
  const links = objectsOf(response.links);
  if (options.json !== true && links.length > 0) {
    const head = [
      "FROM",
      "TO",
      { title: "WHAT", minWidth: 20 },
      "HEALS",
      { title: "AT", minWidth: 6 },
    ];
    printLines(table(head, links.map(linkRow)));
  }
  printResponse(response, options, links.length === 0 ? "no link is impaired" : undefined);
}

function linkRow(link: Link): string[] {
  const { healsInMs } = link;
  const heals = healsInMs === 0 ? "manually" : `in ${(healsInMs / 1_000).toFixed(1)} s`;
  return [textOf(link.from), textOf(link.to), describeFault(link), heals, peersOf(link)];
}

/** Prints the response as JSON, or else the line and the peers that could not be notified. */
function printResponse(
  response: Partial<LinkList>,
  { json }: ClientOptions,
  line: string | undefined,
): void {
  if (json === true) {
    printJson(response);
    return;
  }
  if (line !== undefined) print(line);
  for (const { id, reason } of objectsOf(response.unreachable)) {
    const line = `${textOf(id)} could not be notified: ${textOf(reason)}`;
    printError(paint("yellow", line, process.stderr));
  }
}

function describeFault(rule: Fault): string {
  const valueOf = (name: keyof Fault): number => Number(rule[name] ?? 0);
  const parts = [
    rule.cut === true ? "cut" : "",
    valueOf("delayMs") > 0 ? `${valueOf("delayMs")} ms delay` : "",
    valueOf("jitterMs") > 0 ? `up to ${valueOf("jitterMs")} ms of jitter` : "",
    valueOf("loss") > 0 ? `${percent(valueOf("loss"))} lost` : "",
    valueOf("duplicate") > 0 ? `${percent(valueOf("duplicate"))} duplicated` : "",
    valueOf("bandwidthBytesPerSecond") > 0 ? `${valueOf("bandwidthBytesPerSecond")} B/s` : "",
  ];
  return parts.filter((part) => part !== "").join(", ");
}

const percent = (part: number): string => `${Number((part * 100).toPrecision(4))}%`;

function peersOf({ at: peers }: Pick<Link, "at">): string {
  return Array.isArray(peers) ? peers.map(textOf).join(", ") : "";
}

function parseFraction(text: string): number {
  const [, amount, sign] = /^(\d+(?:\.\d+)?)(%)?$/.exec(text) ?? [];
  const part = Number(amount ?? Number.NaN) / (sign === undefined ? 1 : 100);
  if (part >= 0 && part <= 1) return part;
  throw usageError(`<share> ${text}: expected a fraction such as 10% or 0.1`);
}
