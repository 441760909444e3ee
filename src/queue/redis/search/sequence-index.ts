// Walks the sets that hold tasks by sequence, newest or oldest first; several of them as if they were one.
import type { Redis } from "ioredis";
import { runPipeline } from "../pipeline.js";

/** What one of several sets gives of the tasks that are asked for, in shares: some have more than others. */
const SHARES = 4;

export type Order = "newest" | "oldest";

/** The sequences between two, neither of them included. */
export interface SequenceRange {
  readonly above: number;
  readonly below: number;
}

export const EVERY_SEQUENCE: SequenceRange = { above: -1, below: Infinity };

export interface IndexedTask {
  readonly id: string;
  readonly sequence: number;
}

export interface IndexStep {
  /** In the order asked for. */
  readonly tasks: readonly IndexedTask[];
  /** True when there is nothing behind the last of them. */
  readonly exhausted: boolean;
}

/** Whether a task comes after another one in the order asked for. */
export function isBehind(sequence: number, other: number, order: Order): boolean {
  return order === "newest" ? sequence < other : sequence > other;
}

/** What is left of a range behind a sequence. */
export function behind(range: SequenceRange, sequence: number, order: Order): SequenceRange {
  return order === "newest"
    ? { above: range.above, below: Math.min(range.below, sequence) }
    : { above: Math.max(range.above, sequence), below: range.below };
}

/** The first tasks of a range in `keys`, up to `count`; at least one where there are any. */
export async function firstOf(
  redis: Redis,
  keys: readonly string[],
  range: SequenceRange,
  order: Order,
  count: number,
): Promise<IndexStep> {
  // Of several sets each gives more than its share; one more tells whether there are more.
  const perKey = Math.min(count, Math.ceil((SHARES * count) / keys.length)) + 1;
  const min = `(${range.above}`;
  const max = range.below === Infinity ? "+inf" : `(${range.below}`;
  const replies = await runPipeline(redis, (pipeline) => {
    for (const key of keys) {
      if (order === "newest") {
        pipeline.zrevrangebyscore(key, max, min, "WITHSCORES", "LIMIT", 0, perKey);
      } else {
        pipeline.zrangebyscore(key, min, max, "WITHSCORES", "LIMIT", 0, perKey);
      }
    }
  });
  const found: IndexedTask[] = [];
  /** Behind it a set may have tasks that it has not told. */
  let known: number | undefined;
  for (const reply of replies as string[][]) {
    for (let i = 0; i + 1 < reply.length; i += 2) {
      found.push({ id: reply[i] ?? "", sequence: Number(reply[i + 1]) });
    }
    const last = found.at(-1)?.sequence;
    if (reply.length < perKey * 2 || last === undefined) continue;
    if (known === undefined || isBehind(known, last, order)) known = last;
  }
  if (keys.length > 1) {
    const sign = order === "newest" ? -1 : 1;
    found.sort((a, b) => sign * (a.sequence - b.sequence));
  }
  const bound = known;
  const sure =
    bound === undefined ? found : found.filter((task) => !isBehind(task.sequence, bound, order));
  const tasks = sure.slice(0, count);
  return { tasks, exhausted: bound === undefined && tasks.length === found.length };
}
