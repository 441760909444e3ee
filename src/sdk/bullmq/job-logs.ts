// Reads and writes the logs of jobs. Lines that are logged while an earlier call is in flight share their calls.
import { MAX_APPENDED_LENGTH, MAX_APPENDED_LINES } from "../../contract/jobs.js";
import { missingJob } from "./errors.js";
import type { MeshQueue } from "./mesh-queue.js";
import { numberOf } from "./options.js";
import { hasCode } from "./session.js";

/** Keeps a request well below the maximum message size. */
const MAX_PAGE_LENGTH = 1_048_576;
const MAX_KEPT_LINES = 2 ** 32 - 1;

interface Batch {
  readonly lines: string[];
  readonly keep: number | undefined;
  /** The length of the log after each line. */
  readonly counts: Promise<number[]>;
}

/** Runs a write once the calls before it have finished. */
type Schedule = (
  jobId: string,
  write: (queue: MeshQueue) => Promise<number[]>,
) => Promise<number[]>;

export class LogBatches {
  /** The batches that still accept lines, by job ID. */
  readonly #open = new Map<string, Batch>();
  readonly #schedule: Schedule;

  constructor(schedule: Schedule) {
    this.#schedule = schedule;
  }

  /** Returns the number of lines in the log. */
  add(jobId: string, line: string, keep: number | undefined): Promise<number> {
    const open = this.#open.get(jobId);
    const batch = open !== undefined && open.keep === keep ? open : this.#start(jobId, keep);
    const position = batch.lines.push(line.slice(0, MAX_APPENDED_LENGTH)) - 1;
    return batch.counts.then((counts) => counts[position] ?? 0);
  }

  /** Makes later lines of a job, or of all jobs, start a new batch, so that they do not overtake another call. */
  close(jobId?: string): void {
    if (jobId !== undefined) this.#open.delete(jobId);
    else if (this.#open.size > 0) this.#open.clear();
  }

  #start(jobId: string, keep: number | undefined): Batch {
    const lines: string[] = [];
    const close = (): void => {
      if (this.#open.get(jobId)?.lines === lines) this.close(jobId);
    };
    const counts = this.#schedule(jobId, async (queue) => {
      // The write can start synchronously, before the batch has its first line.
      await Promise.resolve();
      close();
      return appendBatch(queue, jobId, lines, keep);
    });
    counts.catch(close);
    const batch = { lines, keep, counts };
    this.#open.set(jobId, batch);
    return batch;
  }
}

/** The first line is sent alone, because the length of a trimmed log does not show how long it was before. */
async function appendBatch(
  queue: MeshQueue,
  jobId: string,
  lines: readonly string[],
  keep: number | undefined,
): Promise<number[]> {
  const counts = [await appendLog(queue, jobId, lines.slice(0, 1), keep)];
  while (counts.length < lines.length) {
    const page = pageOf(lines, counts.length);
    const before = counts.at(-1) ?? 0;
    const after = await appendLog(queue, jobId, page, keep);
    counts.push(...page.map((_, index) => Math.min(before + index + 1, after)));
  }
  return counts;
}

function pageOf(lines: readonly string[], start: number): string[] {
  let length = 0;
  return lines
    .slice(start, start + MAX_APPENDED_LINES)
    .filter((line) => (length += line.length) <= MAX_PAGE_LENGTH);
}

/** Returns the number of lines. Logs bypass the Raft log, like those of any task. */
export async function appendLog(
  queue: MeshQueue,
  jobId: string,
  messages: string[],
  keepLogs: number | undefined,
): Promise<number> {
  const count = numberOf(keepLogs) ?? -1;
  const keep = count < 0 ? undefined : Math.min(Math.ceil(count), MAX_KEPT_LINES);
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
  const job = await queue.findJob(jobId);
  if (job === undefined) return [];
  const messages: string[] = [];
  const request = { id: job.task.id, attempt: 0, limit: 0, cursor: "" };
  do {
    const { lines, nextCursor } = await queue.session.call("listTaskLogs", request);
    messages.push(...lines.map(({ message }) => message));
    request.cursor = nextCursor;
  } while (request.cursor !== "");
  return messages;
}
