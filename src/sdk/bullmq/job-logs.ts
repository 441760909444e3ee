// Reads and writes the logs of jobs.
import { MAX_APPENDED_LENGTH, MAX_APPENDED_LINES } from "../../contract/jobs.js";
import { missingJob } from "./errors.js";
import type { MeshQueue } from "./mesh-queue.js";
import { numberOf } from "./options.js";
import { hasCode } from "./session.js";

export const MAX_KEPT_LINES = 2 ** 32 - 1;
/** A code point has at most two UTF-16 units. */
const LINE_PART = new RegExp(`.{1,${MAX_APPENDED_LENGTH / 2}}`, "gsu");

/** A line that is too long for the mesh is stored as several. */
export function partsOf(line: string): string[] {
  return line.length > MAX_APPENDED_LENGTH ? (line.match(LINE_PART) ?? []) : [line];
}

/**
 * Returns the length of the log after each line. The first line is sent alone, because the length of a trimmed log
 * does not show how long it was before.
 */
export async function appendBatch(
  queue: MeshQueue,
  jobId: string,
  lines: readonly string[],
  keep: number | undefined,
): Promise<number[]> {
  const counts = [await appendLog(queue, jobId, lines.slice(0, 1), keep)];
  while (counts.length < lines.length) {
    const page = lines.slice(counts.length, counts.length + MAX_APPENDED_LINES);
    const before = counts.at(-1) ?? 0;
    const after = await appendLog(queue, jobId, page, keep);
    counts.push(...page.map((_, index) => Math.min(before + index + 1, after)));
  }
  return counts;
}

/** Returns the number of lines. Logs bypass the Raft log, like those of any task. */
export async function appendLog(
  queue: MeshQueue,
  jobId: string,
  messages: string[],
  keepLogs: number | undefined,
): Promise<number> {
  const count = numberOf(keepLogs) ?? -1;
  const keep = count < 0 ? MAX_KEPT_LINES : Math.min(Math.ceil(count), MAX_KEPT_LINES);
  const held = queue.held.get(jobId);
  const id = (held?.job ?? (await queue.findJob(jobId)))?.task.id;
  if (id === undefined && messages.length === 0) return 0;
  if (id === undefined) throw missingJob(jobId, "addLog");
  const append = (): Promise<{ count: number }> =>
    queue.session.call("appendTaskLog", { id, messages, keep });
  try {
    return (await (held?.retry(append) ?? append())).count;
  } catch (error) {
    throw hasCode(error, "not_found") ? missingJob(jobId, "addLog") : error;
  }
}

export async function readLog(queue: MeshQueue, jobId: string): Promise<string[]> {
  const { task, log } = (await queue.findTask(queue.jobRef(jobId), true)) ?? {};
  if (task === undefined) return [];
  return log?.lines.map(({ message }) => message) ?? readTaskLog(queue, task.id);
}

export async function readTaskLog(queue: MeshQueue, taskId: string): Promise<string[]> {
  const messages: string[] = [];
  const request = { id: taskId, attempt: 0, limit: 0, cursor: "" };
  do {
    const { lines, nextCursor } = await queue.session.call("listTaskLogs", request);
    messages.push(...lines.map(({ message }) => message));
    request.cursor = nextCursor;
  } while (request.cursor !== "");
  return messages;
}
