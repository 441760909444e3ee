// `taskmesh raft-log`: prints one node's own Raft log.
import type { Command } from "commander";
import {
  commandDetails,
  RAFT_LOG_LIMITS,
  type RaftEntryJson,
  type RaftLogJson,
} from "../../../contract/resources/raft-log.js";
import { objectsOf, queryStringOf, textOf } from "../../../tooling/gateway-client.js";
import { callGateway, clientCommand, type ClientOptions, gatewayOf } from "../../context.js";
import { paint, printOutput } from "../../terminal/output.js";
import { table } from "../../terminal/table.js";

const COLUMNS = ["INDEX", "TERM", "COMMITTED", "COMMAND", "TASK", "DETAILS"];
/** The largest number that a query accepts. */
const MAX_INDEX = 10 ** 15 - 1;

interface RaftLogOptions extends ClientOptions {
  readonly from?: number;
  readonly limit?: number;
}

export function raftLogCommand(): Command {
  const { entries, defaultEntries } = RAFT_LOG_LIMITS;
  return clientCommand("raft-log", "show a node's own Raft log, including uncommitted entries")
    .argument("<node>", "node ID, such as n2")
    .integer("--from <index>", "first entry to show (default: show the newest)", 1, MAX_INDEX)
    .integer("--limit <count>", `entries to show, up to ${entries}`, 1, entries, defaultEntries)
    .action(showRaftLog);
}

async function showRaftLog(id: string, options: RaftLogOptions): Promise<void> {
  const { from, limit } = options;
  const path = `/cluster/nodes/${encodeURIComponent(id)}/log${queryStringOf({ from, limit })}`;
  const page = await callGateway<RaftLogJson>(gatewayOf(options), path);
  const entries = objectsOf(page.entries);
  printOutput(options, page, () => [
    textOf(headingOf(page)),
    ...(entries.length === 0 ? [] : table(COLUMNS, entries.flatMap(rowsOf))),
    ...notesOf(page, options).map((note) => paint("dim", textOf(note))),
  ]);
}

function headingOf({ nodeId, term, firstIndex, lastIndex, commitIndex }: RaftLogJson): string {
  const range = firstIndex > lastIndex ? "no entries" : `entries ${firstIndex} to ${lastIndex}`;
  return `${nodeId} in term ${term}: ${range}, committed up to ${commitIndex}`;
}

/** Every row repeats the index and term, so that the output can be searched line by line. */
function rowsOf({ index, term, committed, commands, omitted, hidden }: RaftEntryJson): string[][] {
  const rows = objectsOf(commands).map((one) => [one.kind, one.taskId, commandDetails(one)]);
  if (omitted > 0) rows.push([`(${omitted} more)`]);
  if (hidden) rows.push(["(hidden)"]);
  if (rows.length === 0) rows.push(["(none)"]);
  const entry = [textOf(index), textOf(term), committed ? "yes" : paint("yellow", "no")];
  return rows.map((row) => entry.concat(row.map(textOf)));
}

function notesOf(page: RaftLogJson, { limit }: RaftLogOptions): string[] {
  const { firstIndex, lastIndex, truncated } = page;
  const entries = objectsOf(page.entries);
  const shortened = entries.find(({ omitted }) => omitted > 0);
  const lastShown = entries.at(-1)?.index ?? lastIndex;
  const notes: string[] = [];
  if (firstIndex > 1) notes.push(`entries up to ${firstIndex - 1} are compacted into a snapshot`);
  if (entries.some(({ hidden }) => hidden))
    notes.push("hidden commands require the read role for all queues");
  if (shortened !== undefined && limit !== 1)
    notes.push(
      `up to ${RAFT_LOG_LIMITS.commands} commands of one entry: --from ${shortened.index} --limit 1`,
    );
  if (truncated) notes.push("the entries are large, so fewer are shown; select others with --from");
  if (lastShown < lastIndex) notes.push(`more: --from ${lastShown + 1}`);
  return notes;
}
