// Scans one or more sets of tasks by sequence, newest or oldest first, merging them into one.
import { readAll } from "../checked-reads.js";
import type { KeyspaceOptions } from "../keyspace.js";

/** Each set is read for this multiple of an even share of the tasks, because the sets differ in size. */
const OVERREAD_FACTOR = 4;

export type Order = "newest" | "oldest";

/** The sequences between two exclusive bounds. */
export interface SequenceRange {
  readonly above: number;
  readonly below: number;
}

export const FULL_RANGE: SequenceRange = { above: -1, below: Infinity };

export interface IndexedTask {
  readonly id: string;
  readonly sequence: number;
}

export interface IndexStep {
  /** In the requested order. */
  readonly tasks: readonly IndexedTask[];
  /** Whether no tasks follow the last one. */
  readonly isExhausted: boolean;
}

/** Whether a task comes after another in the given order. */
function comesAfter(sequence: number, other: number, order: Order): boolean {
  return order === "newest" ? sequence < other : sequence > other;
}

/** The rest of a range after a sequence. */
export function rangeAfter(range: SequenceRange, sequence: number, order: Order): SequenceRange {
  return order === "newest"
    ? { above: range.above, below: Math.min(range.below, sequence) }
    : { above: Math.max(range.above, sequence), below: range.below };
}

/** Adds the tasks that no set has to a step through `range`, unless they belong to a later one. */
export function withTasks(
  { tasks, isExhausted }: IndexStep,
  others: readonly IndexedTask[],
  { above, below }: SequenceRange,
  order: Order,
): IndexStep {
  const last = isExhausted ? undefined : tasks.at(-1)?.sequence;
  const added = others.filter(
    ({ sequence }) =>
      sequence > above &&
      sequence < below &&
      (last === undefined || comesAfter(last, sequence, order)),
  );
  if (added.length === 0) return { tasks, isExhausted };
  const sign = order === "newest" ? -1 : 1;
  return {
    tasks: [...tasks, ...added].sort((a, b) => sign * (a.sequence - b.sequence)),
    isExhausted,
  };
}

/** Up to `count` tasks from the start of a range in `keys`. Returns at least one if any exist. */
export async function readMerged(
  keyspace: KeyspaceOptions,
  keys: readonly string[],
  range: SequenceRange,
  order: Order,
  count: number,
): Promise<IndexStep> {
  // Read more than an even share from each set, plus one to detect whether more remain.
  const perKey = Math.min(count, Math.ceil((OVERREAD_FACTOR * count) / keys.length)) + 1;
  const min = `(${range.above}`;
  const max = range.below === Infinity ? "+inf" : `(${range.below}`;
  const replies = await readAll<string[]>(
    keyspace,
    keys.map((key) =>
      order === "newest"
        ? ["ZREVRANGEBYSCORE", key, max, min, "WITHSCORES", "LIMIT", 0, perKey]
        : ["ZRANGEBYSCORE", key, min, max, "WITHSCORES", "LIMIT", 0, perKey],
    ),
  );
  const candidates: IndexedTask[] = [];
  /** Past this sequence, a set may have tasks that it did not return. */
  let completeThrough: number | undefined;
  for (const reply of replies) {
    for (let i = 0; i + 1 < reply.length; i += 2) {
      candidates.push({ id: reply[i] ?? "", sequence: Number(reply[i + 1]) });
    }
    const last = candidates.at(-1)?.sequence;
    if (reply.length < perKey * 2 || last === undefined) continue;
    if (completeThrough === undefined || comesAfter(completeThrough, last, order))
      completeThrough = last;
  }
  if (keys.length > 1) {
    const sign = order === "newest" ? -1 : 1;
    candidates.sort((a, b) => sign * (a.sequence - b.sequence));
  }
  const cutoff = completeThrough;
  const confirmed =
    cutoff === undefined
      ? candidates
      : candidates.filter((task) => !comesAfter(task.sequence, cutoff, order));
  const tasks = confirmed.slice(0, count);
  return { tasks, isExhausted: cutoff === undefined && tasks.length === candidates.length };
}
