// The public fields and limits of a page of a node's Raft log.
import type * as wire from "../../gen/mesh/v1/raft_log.js";
import { count, flag, type JsonOf, list, nodeId, table, taskId, text } from "./fields.js";

export const RAFT_LOG_LIMITS = {
  entries: 100,
  defaultEntries: 20,
  /** Divided equally among the requested entries. */
  commands: 1_000,
  textLength: 512,
  /** A page ends once the call has read this much. */
  pageBytes: 1_048_576,
  /** A scoped caller's assignments are looked up until the call has read this much. */
  lookupBytes: 4 * 1_048_576,
} as const;

const COMMAND = table<wire.CommandSummary>()({
  kind: text.example("no-op").describe("Such as `submit`, `assign`, `complete` or `membership`."),
  taskId: taskId.optional(""),
  type: text.optional(),
  queue: text.optional(),
  worker: nodeId.describe("A node or an external worker.").optional(),
  fence: count.describe("The attempt's fencing token.").optional(),
  detail: text.describe("Human-readable.").optional(),
});

const ENTRY = table<wire.RaftLogEntry>()({
  index: count,
  term: count,
  committed: flag.describe("Whether this node knows that the entry is committed."),
  commands: list(COMMAND),
  omitted: count.describe("Further commands that did not fit. A lower `limit` shows more."),
  hidden: flag.describe("Whether it also has commands that a scoped token may not see."),
});

export const RAFT_LOG = table<wire.ReadRaftLogResponse>()({
  nodeId,
  term: count.describe("The node's current term."),
  firstIndex: count.describe("A snapshot has replaced the earlier entries."),
  lastIndex: count,
  commitIndex: count,
  entries: list(ENTRY),
  truncated: flag.describe(
    "Whether the page is shorter than `limit` because its entries are large.",
  ),
});

export type CommandJson = JsonOf<typeof COMMAND>;
export type RaftEntryJson = JsonOf<typeof ENTRY>;
export type RaftLogJson = JsonOf<typeof RAFT_LOG>;

/** Describes a command's fields other than its kind and task: `worker n2, fence 7, type mail, queue default`. */
export function commandDetails({ worker, fence, type, queue, detail }: CommandJson): string {
  const fields = Object.entries({ worker, fence, type, queue }).flatMap(([name, value]) =>
    value === undefined ? [] : `${name} ${value}`,
  );
  return [...fields, ...(detail === undefined ? [] : [detail])].join(", ");
}
