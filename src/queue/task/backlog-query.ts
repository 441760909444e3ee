// How the scheduler queries the backlog in Redis. A line holds the pending tasks with the same queue, priority,
// type, labels and named limits. A flow is the part of a line with one concurrency key.
import type { Place, StoredPendingTask } from "./pending-task.js";

/** The key under which tasks without a concurrency key are scheduled. */
export const NO_KEY = "";
/** Types and labels contain no control characters. */
const SEPARATOR = "\u0001";
const LIMIT_SEPARATOR = "\u0002";

/** What the tasks of a line have in common. The same workers can run all of them. */
export interface LineId extends Pick<
  StoredPendingTask,
  "queue" | "priority" | "type" | "requires"
> {
  /** A task that waits for a named limit is in another line than those that do not use it. */
  readonly uses?: { readonly items: readonly { readonly name: string }[] } | undefined;
}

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
export function lineName({ queue, priority, type, requires, uses }: LineId): string {
  let name = `${priority}:${queue}${SEPARATOR}${type}`;
  for (const label of requires) name += SEPARATOR + label;
  for (const use of uses?.items ?? []) name += LIMIT_SEPARATOR + use.name;
  return name;
}

export function usesSameLimits({ uses: a }: LineId, { uses: b }: LineId): boolean {
  if (a === undefined || b === undefined) return a === b;
  return (
    a.items.length === b.items.length && a.items.every(({ name }, at) => name === b.items[at]?.name)
  );
}

export function parseLineName(line: string): LineId {
  const [head = "", ...limits] = line.split(LIMIT_SEPARATOR);
  const [lane = "", type = "", ...requires] = head.split(SEPARATOR);
  const colon = lane.indexOf(":");
  const uses = limits.length === 0 ? undefined : { items: limits.map((name) => ({ name })) };
  const priority = Number(lane.slice(0, colon));
  return { priority, queue: lane.slice(colon + 1), type, requires, uses };
}
