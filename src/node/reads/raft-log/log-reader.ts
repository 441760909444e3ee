// Reads a page of this node's own Raft log, committed or not. It needs neither a leader nor Redis.
import { setImmediate as nextTurn } from "node:timers/promises";
import { QueueError, requireThat } from "../../../contract/errors.js";
import { RAFT_LOG_LIMITS } from "../../../contract/resources/raft-log.js";
import type {
  CommandSummary,
  RaftLogEntry,
  ReadRaftLogRequest,
  ReadRaftLogResponse,
} from "../../../gen/mesh/v1/raft_log.js";
import { type Entry, logIndex, type RaftNode, type RaftStatus } from "../../../raft/index.js";
import { MESH_WIDE_KINDS, summarizeEntry } from "./command-summaries.js";

/** Decoding yields to the event loop at this interval, so that it does not delay Raft's heartbeats. */
const BYTES_PER_TURN = 64 * 1_024;

export interface LocalLog {
  readonly raft: Pick<RaftNode, "entryAt"> & {
    status(): Pick<RaftStatus, "id" | "term" | "commit" | "lastIndex">;
  };
  readonly storage: { firstIndex(): number };
}

export async function readRaftLog(
  { raft, storage }: LocalLog,
  request: ReadRaftLogRequest,
): Promise<ReadRaftLogResponse> {
  const { id: nodeId, term, commit: commitIndex, lastIndex } = raft.status();
  const position = { nodeId, term, firstIndex: storage.firstIndex(), lastIndex, commitIndex };
  validate(request, position);
  const limit = request.limit || RAFT_LOG_LIMITS.defaultEntries;
  const maxCommands = Math.floor(RAFT_LOG_LIMITS.commands / limit);
  const reader = new EntryReader(raft, request.within?.queues);
  // The newest entries are read backwards, so that a truncated page still has the last one.
  const [start, step] = request.from === 0 ? [lastIndex, -1] : [request.from, 1];
  const count = Math.min(limit, step < 0 ? start - position.firstIndex + 1 : lastIndex - start + 1);
  // Reading in one turn keeps a page from mixing overwritten entries with their replacements.
  const page: Entry[] = [];
  while (page.length < count && reader.bytesRead < RAFT_LOG_LIMITS.pageBytes) {
    const entry = reader.read(start + step * page.length);
    if (entry === undefined) break;
    page.push(entry);
  }
  const entries: RaftLogEntry[] = [];
  for (const entry of step < 0 ? page.toReversed() : page) {
    const commands = await reader.commandsOf(entry, maxCommands);
    entries.push({
      index: entry.index,
      term: entry.term,
      committed: entry.index <= commitIndex,
      ...commands,
    });
  }
  return { ...position, entries, truncated: entries.length < count };
}

function validate(
  { nodeId: expectedId, from, limit }: ReadRaftLogRequest,
  { nodeId, firstIndex, lastIndex }: Omit<ReadRaftLogResponse, "entries" | "truncated">,
): void {
  if (expectedId !== "" && expectedId !== nodeId) {
    const message = `the node at this address is ${nodeId}: call the address of the requested node`;
    throw new QueueError("wrong_node", message, { field: "nodeId" });
  }
  const { entries: maxEntries } = RAFT_LOG_LIMITS;
  requireThat(limit <= maxEntries, "limit", `must be at most ${maxEntries}`);
  if (from === 0 || (from >= firstIndex && from <= lastIndex)) return;
  const remedy =
    firstIndex > lastIndex
      ? "its log is empty, so try another node"
      : `choose an entry from ${firstIndex} to ${lastIndex}`;
  const options = { field: "from" };
  throw from < firstIndex
    ? new QueueError(
        "gone",
        `${nodeId} has compacted entry ${from} into a snapshot: ${remedy}`,
        options,
      )
    : new QueueError("not_found", `${nodeId} has no entry ${from}: ${remedy}`, options);
}

/** Summarizes entries for one call, and counts the bytes that it reads. */
class EntryReader {
  bytesRead = 0;
  #bytesInTurn = 0;
  readonly #raft: LocalLog["raft"];
  /** Undefined for all. */
  readonly #queues: ReadonlySet<string | undefined> | undefined;
  readonly #visibleTasksByFence = new Map<number, ReadonlySet<string | undefined>>();

  constructor(raft: LocalLog["raft"], queues: readonly string[] | undefined) {
    this.#raft = raft;
    this.#queues = queues && new Set(queues);
  }

  async commandsOf(
    entry: Entry,
    maxCommands: number,
  ): Promise<Pick<RaftLogEntry, "commands" | "omitted" | "hidden">> {
    const commands: CommandSummary[] = [];
    let omitted = 0;
    let hidden = false;
    for (const command of await this.#decode(entry)) {
      if (!(await this.#isVisible(command))) hidden = true;
      else if (commands.length < maxCommands) commands.push(withClippedTexts(command));
      else omitted += 1;
    }
    return { commands, omitted, hidden };
  }

  async #isVisible({ kind, queue, taskId, fence }: CommandSummary): Promise<boolean> {
    if (this.#queues === undefined || MESH_WIDE_KINDS.has(kind)) return true;
    if (queue !== undefined) return this.#queues.has(queue);
    return fence !== undefined && (await this.#visibleTasksAssignedAt(fence)).has(taskId);
  }

  /** An attempt's commands name no queue, but their fence is the index of the assignment, which does. */
  async #visibleTasksAssignedAt(fence: number): Promise<ReadonlySet<string | undefined>> {
    const known = this.#visibleTasksByFence.get(fence);
    if (known !== undefined) return known;
    const entry = this.bytesRead < RAFT_LOG_LIMITS.lookupBytes ? this.read(fence) : undefined;
    const taskIds = new Set<string | undefined>();
    for (const { kind, queue, taskId } of entry === undefined ? [] : await this.#decode(entry))
      if (kind === "assign" && this.#queues?.has(queue) === true) taskIds.add(taskId);
    this.#visibleTasksByFence.set(fence, taskIds);
    return taskIds;
  }

  async #decode(entry: Entry): Promise<Iterable<CommandSummary>> {
    this.#bytesInTurn += entry.data.byteLength;
    if (this.#bytesInTurn > BYTES_PER_TURN) {
      await nextTurn();
      this.#bytesInTurn = entry.data.byteLength;
    }
    return summarizeEntry(entry);
  }

  read(index: number): Entry | undefined {
    const entry = this.#raft.entryAt(logIndex(index));
    this.bytesRead += entry?.data.byteLength ?? 0;
    return entry;
  }
}

function withClippedTexts(command: CommandSummary): CommandSummary {
  const { textLength } = RAFT_LOG_LIMITS;
  const clipped = { ...command };
  for (const field of ["taskId", "type", "queue", "worker", "detail"] as const) {
    const text = command[field] ?? "";
    if (text.length > textLength) clipped[field] = `${text.slice(0, textLength - 1)}…`;
  }
  return clipped;
}
