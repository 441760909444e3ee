// `taskmesh key` and `taskmesh limit`: show and change the settings of single concurrency keys, and named limits.
import { Command } from "commander";
import { LIMIT_LIMITS, QUEUE_LIMITS } from "../../../contract/input/request-limits.js";
import { keyRowsOf } from "../../../contract/presentation.js";
import type { KeyJson, KeyRemovalJson, NamedLimitJson } from "../../../contract/resources/limit.js";
import type { KeyPage, LimitList } from "../../../contract/resources/responses.js";
import { usageError } from "../../../tooling/exit.js";
import { type CallOptions, queryStringOf, textOf } from "../../../tooling/gateway-client.js";
import {
  callGateway,
  type CliCommand,
  clientCommand,
  type ClientOptions,
  durationParser,
  gatewayOf,
  type PageOptions,
  printPage,
} from "../../context.js";
import { printOutput } from "../../terminal/output.js";
import { type Column, table } from "../../terminal/table.js";
import { changeOf, hasChanges, type LimitOptions, rateParser, rateText } from "./limit-options.js";

/** Removing a key deletes all of its tasks. */
const REMOVAL_WAIT_MS = 3_600_000;

const KEY_COLUMNS: readonly (string | Column)[] = [
  { title: "KEY", minWidth: 8 },
  { title: "QUEUE", minWidth: 7 },
  "STATE",
  "RUNNING",
  { title: "CONCURRENCY", narrow: { title: "LIMIT" } },
  "RATE",
  "WEIGHT",
];
const LIMIT_COLUMNS = ["NAME", "RUNNING", "CONCURRENCY", "USED", "RATE", "STATE"];

interface KeyOptions extends PageOptions {
  readonly queue?: string;
  readonly yes?: true;
}

export function keyCommand(): Command {
  const action = (name: string, description: string): CliCommand =>
    clientCommand(name, description).argument("<concurrency-key>", "concurrency key");
  const inQueue = (name: string, description: string): CliCommand =>
    action(name, description).option("--queue <name>", "only in this queue");
  return groupOf("key", "limit, pause or remove one tenant's concurrency key", [
    clientCommand("list", "list the keys that have settings")
      .option("--queue <name>", "only the keys whose settings apply in this queue")
      .integer("--limit <count>", "keys to list", 1, 1_000)
      .option("--cursor <cursor>", "continue from a previous page")
      .action(listKeys),
    action("show", "show a key's settings").action((key: string, options: KeyOptions) =>
      callKey(options, keyPath(key)),
    ),
    withSettings(
      action("set", "change a key's limits, and keep the others"),
      QUEUE_LIMITS.concurrency,
    )
      .integer("--weight <weight>", "tasks that it starts in one turn", 1, QUEUE_LIMITS.weight)
      .choice("--clear <limits...>", "remove these limits", ["concurrency", "rate", "weight"])
      .option("--queue <name>", "replace this queue's per-key limits (default: limit the total)")
      .action((key: string, options: KeyOptions & LimitOptions) => {
        const body = changeOf(options);
        if (!hasChanges(body))
          throw usageError("set needs a limit, such as --concurrency 5 or --clear rate");
        return callKey(options, keyPath(key), {
          method: "PUT",
          body: { ...body, queue: options.queue },
        });
      }),
    ...Object.entries({ pause: "start none of a key's tasks", resume: "end a key's pause" }).map(
      ([name, description]) =>
        inQueue(name, description).action((key: string, options: KeyOptions) =>
          callKey(options, keyPath(key, `/${name}`, options.queue), { method: "POST" }),
        ),
    ),
    inQueue("remove", "cancel and delete a key's tasks, schedules and settings")
      .option("--yes", "confirm the removal")
      .action(removeKey),
  ]);
}

export function limitCommand(): Command {
  const action = (name: string, description: string): CliCommand =>
    clientCommand(name, description).argument("<limit-name>", "name of the limit");
  return groupOf("limit", "manage the named limits that tasks share", [
    clientCommand("list", "list the limits and their usage").action(listLimits),
    action("show", "show a limit and its usage").action((name: string, options: ClientOptions) =>
      callLimit(options, limitPath(name)),
    ),
    withSettings(
      action("set", "create a limit, or change the given settings"),
      LIMIT_LIMITS.rateCount,
    )
      .choice("--clear <limits...>", "remove these settings", ["concurrency", "rate"])
      .action((name: string, options: ClientOptions & LimitOptions) =>
        callLimit(options, limitPath(name), { method: "PUT", body: changeOf(options) }),
      ),
    action("block", "hold back every task that uses a limit")
      .argument("[time]", "for how long, such as 30s; 0 ends a block", durationParser("time"))
      .option("--retry-after <header>", "instead of a time: a provider's Retry-After header")
      .action(blockLimit),
    action("delete", "delete a limit that no schedule or unfinished task uses").action(deleteLimit),
  ]);
}

function groupOf(name: string, description: string, commands: readonly Command[]): Command {
  const group = new Command(name).description(description);
  for (const command of commands) group.addCommand(command);
  return group;
}

function withSettings(command: CliCommand, maxBurst: number): CliCommand {
  return command
    .integer("--concurrency <count>", "maximum running tasks", 1, QUEUE_LIMITS.concurrency)
    .option("--rate <count/time>", "rate limit, such as 10/s or 100/min", rateParser("--rate"))
    .integer("--burst <count>", "with --rate: maximum burst after an idle period", 1, maxBurst);
}

function keyPath(key: string, suffix = "", queue?: string): string {
  return `/keys/${encodeURIComponent(key)}${suffix}${queryStringOf({ queue })}`;
}

async function listKeys(options: KeyOptions): Promise<void> {
  const { queue, limit, cursor } = options;
  const page = await callGateway<KeyPage>(
    gatewayOf(options),
    `/keys${queryStringOf({ queue, limit, cursor })}`,
  );
  printPage(options, page, page.keys, "no key has settings", keyTable);
}

async function callKey(options: ClientOptions, path: string, call?: CallOptions): Promise<void> {
  const key = await callGateway<KeyJson>(gatewayOf(options), path, call);
  printOutput(options, key, () => keyTable([key]));
}

async function removeKey(key: string, options: KeyOptions): Promise<void> {
  if (options.yes !== true)
    throw usageError(
      `this permanently deletes the tasks, schedules and settings of ${textOf(key)}: add --yes to confirm`,
    );
  const call = { method: "DELETE", waitMs: REMOVAL_WAIT_MS } as const;
  const removed = await callGateway<KeyRemovalJson>(
    gatewayOf(options),
    keyPath(key, "", options.queue),
    call,
  );
  printOutput(options, removed, () => [
    `${textOf(key)} is removed; tasks deleted: ${removed.tasks}, schedules deleted: ${removed.schedules}`,
  ]);
}

function keyTable(keys: readonly KeyJson[]): string[] {
  const rows = keys
    .flatMap(keyRowsOf)
    .map(({ key, queue, paused, running, concurrency, rate, weight }) =>
      [
        key,
        queue ?? "(all)",
        paused ? "paused" : "open",
        running,
        concurrency,
        rate && rateText(rate),
        weight,
      ].map(textOf),
    );
  return table(KEY_COLUMNS, rows);
}

function limitPath(name: string): string {
  return `/limits/${encodeURIComponent(name)}`;
}

async function listLimits(options: ClientOptions): Promise<void> {
  const list = await callGateway<LimitList>(gatewayOf(options), "/limits");
  printOutput(options, list, () =>
    list.limits.length === 0 ? ["no limits"] : limitTable(list.limits),
  );
}

async function callLimit(options: ClientOptions, path: string, call?: CallOptions): Promise<void> {
  const limit = await callGateway<NamedLimitJson>(gatewayOf(options), path, call);
  printOutput(options, limit, () => limitTable([limit]));
}

function blockLimit(
  name: string,
  forMs: number | undefined,
  options: ClientOptions & { readonly retryAfter?: string },
): Promise<void> {
  const { retryAfter } = options;
  if ((forMs === undefined) === (retryAfter === undefined))
    throw usageError("give either a time, such as 30s, or --retry-after");
  const body = { forMs, retryAfter };
  return callLimit(options, `${limitPath(name)}/block`, { method: "POST", body });
}

async function deleteLimit(name: string, options: ClientOptions): Promise<void> {
  await callGateway(gatewayOf(options), limitPath(name), { method: "DELETE" });
  printOutput(options, { name }, () => [`${textOf(name)} is deleted`]);
}

function limitTable(limits: readonly NamedLimitJson[]): string[] {
  const rows = limits.map(({ name, running, concurrency, used, rate, blockedUntil }) => {
    const state = blockedUntil === null ? "open" : `blocked until ${blockedUntil}`;
    return [name, running, concurrency, rate && used, rate && rateText(rate), state].map(textOf);
  });
  return table(LIMIT_COLUMNS, rows);
}
