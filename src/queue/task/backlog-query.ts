// How the scheduler queries the backlog in Redis. A line holds the pending tasks with the same queue, priority,
// type and labels. A flow is the part of a line with one concurrency key.
import type { Place, StoredPendingTask } from "./pending-task.js";

/** The key under which tasks without a concurrency key are scheduled. */
export const NO_KEY = "";
/** Types and labels contain no control characters. */
const SEPARATOR = "\u0001";

/** What the tasks of a line have in common. The same workers can run all of them. */
export type LineId = Pick<StoredPendingTask, "queue" | "priority" | "type" | "requires">;

export interface QueueKey {
  readonly queue: string;
  readonly key: string;
}

export interface FlowQuery {
  readonly key: string;
  readonly afterSequence: Place;
  readonly limit: number;
}

export interface LineQuery {
  readonly line: string;
  readonly flows: readonly FlowQuery[];
  /** Also reads the first task of each of the next `limit` keys. */
  readonly scan?: { readonly afterKey: string; readonly limit: number };
  /** If true, the scan returns a task only if it is the head of its key. */
  readonly ordered: boolean;
}

export interface FlowPage {
  readonly key: string;
  /** Oldest first. */
  readonly tasks: readonly StoredPendingTask[];
  readonly hasMore: boolean;
}

export interface LinePage {
  /** One for each flow of the query. */
  readonly flows: readonly FlowPage[];
  /** In key order. Shorter than the limit only at the end of the line. */
  readonly scanned: readonly FlowPage[];
}

/** The command that frees the ordered key of a dead task without running it. One that others need cannot be deleted. */
export type KeyRelease = "delete" | "cancel";

/** The task that all others of an ordered key wait for. */
export interface KeyHead {
  readonly task: StoredPendingTask;
  readonly isPending: boolean;
  /** Present if the task is dead. */
  readonly releasedBy?: KeyRelease | undefined;
}

export function keyOf(task: Pick<StoredPendingTask, "concurrencyKey">): string {
  return task.concurrencyKey ?? NO_KEY;
}

/** scripts/lib/backlog-index.lua builds the same name. */
export function lineName({ queue, priority, type, requires }: LineId): string {
  const name = `${priority}:${queue}${SEPARATOR}${type}`;
  return requires.length === 0 ? name : [name, ...requires].join(SEPARATOR);
}

export function parseLineName(name: string): LineId {
  const [lane = "", type = "", ...requires] = name.split(SEPARATOR);
  const colon = lane.indexOf(":");
  return { priority: Number(lane.slice(0, colon)), queue: lane.slice(colon + 1), type, requires };
}
