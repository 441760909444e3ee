// The lines by priority, and the scheduling state that outlives a round: the shares of queues, and aging.
import { MAX_PRIORITY } from "../../contract/input/define-task.js";
import { FairShare } from "./fair-share.js";
import type { Line } from "./line.js";
import { QueueOrder } from "./queue-order.js";

/**
 * While aged tasks of lower priorities are runnable, one in this many starts goes to one of those priorities.
 */
const AGED_START_INTERVAL = 10;

/** The lines of one priority. A task is "aged" once it has waited for `agingMs`. */
export interface PriorityLevel {
  readonly priority: number;
  readonly byQueue: Map<string, Set<Line>>;
  readonly share: FairShare;
  readonly queues: QueueOrder;
  /** The lines that use named limits. */
  readonly limited: Set<Line>;
  /** Starts that have bypassed its aged tasks since aging last gave it a start. */
  bypassCount: number;
}

export class PriorityLevels {
  readonly #levels: readonly PriorityLevel[] = Array.from(
    { length: MAX_PRIORITY + 1 },
    (_, priority) => {
      const [byQueue, share] = [new Map<string, Set<Line>>(), new FairShare()];
      const queues = new QueueOrder(byQueue, share);
      return { priority, byQueue, share, queues, limited: new Set(), bypassCount: 0 };
    },
  );
  #bypassingStarts = 0;

  constructor(readonly agingMs: number) {}

  add(line: Line): void {
    const level = this.#levels[line.priority];
    level?.byQueue.set(line.queue, (level.byQueue.get(line.queue) ?? new Set<Line>()).add(line));
    if (line.uses !== undefined) level?.limited.add(line);
    this.markChanged(line);
  }

  delete(line: Line): void {
    const level = this.#levels[line.priority];
    const lines = level?.byQueue.get(line.queue);
    lines?.delete(line);
    if (lines?.size === 0) level?.byQueue.delete(line.queue);
    level?.limited.delete(line);
    this.markChanged(line);
  }

  markChanged({ priority, queue }: Pick<Line, "priority" | "queue">): void {
    this.#levels[priority]?.queues.markChanged(queue);
  }

  linesOf(queue: string): Line[] {
    const lines: Line[] = [];
    for (const { byQueue } of this.#levels)
      for (const line of byQueue.get(queue) ?? []) lines.push(line);
    return lines;
  }

  /** The levels that have lines, by ascending priority. */
  nonEmptyLevels(): PriorityLevel[] {
    return this.#levels.filter(({ byQueue }) => byQueue.size > 0);
  }

  /** Which of the `aged` levels gets the next start, if any. */
  pickAgedLevel(aged: readonly PriorityLevel[]): PriorityLevel | undefined {
    if (aged.length === 0 || this.#bypassingStarts < AGED_START_INTERVAL - 1) return undefined;
    return aged.reduce((a, b) => (a.bypassCount > b.bypassCount ? a : b));
  }

  /** Records that `started` got a start that the `aged` levels could have taken. */
  countStart(started: PriorityLevel, aged: readonly PriorityLevel[]): void {
    if (aged.length === 0) return;
    for (const level of aged) level.bypassCount = level === started ? 0 : level.bypassCount + 1;
    this.#bypassingStarts = aged.includes(started) ? 0 : this.#bypassingStarts + 1;
  }
}
