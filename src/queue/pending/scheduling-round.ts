// One round of scheduling, which picks the tasks for one log entry. The order is: the highest priority first;
// within a priority, queues by weight; within a queue, keys in round robin; within a key, the oldest task.
// Anything that cannot start now is skipped.
import { FairShare, type QueueGates } from "../controls/queue-gates.js";
import { keyOf } from "../task/backlog-query.js";
import { MAX_PRIORITY } from "../../contract/input/define-task.js";
import { isOverdue } from "../state/assignment-rules.js";
import { type PendingTask, placeOf } from "../task/pending-task.js";
import type { Flow } from "./round-robin.js";
import { MinHeap } from "./min-heap.js";
import type { Line } from "./line.js";

/** Maximum overdue tasks that one round removes. They go into one entry, and the round ends at this limit. */
const MAX_OVERDUE = 1_000;
/**
 * While aged tasks of lower priorities are runnable, one in this many starts goes to one of those priorities.
 */
const AGED_START_INTERVAL = 10;

/** Whether a node with a free slot can run the tasks of a line. */
export type RunnablePredicate = (line: Pick<Line, "queue" | "type" | "requires">) => boolean;

/** The lines of one priority. A task is "aged" once it has waited for `agingMs`. */
interface PriorityLevel {
  readonly priority: number;
  readonly byQueue: Map<string, Set<Line>>;
  readonly share: FairShare;
  /** Starts that have bypassed its aged tasks since aging last gave it a start. */
  bypassCount: number;
}

/** The scheduling state that outlives a round. */
export class PriorityLevels {
  readonly #levels: readonly PriorityLevel[] = Array.from(
    { length: MAX_PRIORITY + 1 },
    (_, priority) => ({
      priority,
      byQueue: new Map(),
      share: new FairShare(),
      bypassCount: 0,
    }),
  );
  #bypassingStarts = 0;

  constructor(readonly agingMs: number) {}

  add(line: Line): void {
    const byQueue = this.#levels[line.priority]?.byQueue;
    byQueue?.set(line.queue, (byQueue.get(line.queue) ?? new Set<Line>()).add(line));
  }

  delete(line: Line): void {
    const byQueue = this.#levels[line.priority]?.byQueue;
    const lines = byQueue?.get(line.queue);
    lines?.delete(line);
    if (lines?.size === 0) byQueue?.delete(line.queue);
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

export interface SchedulingRoundParts {
  readonly levels: PriorityLevels;
  readonly gate: QueueGates;
  readonly nowMs: number;
  readonly isWithheld: (task: PendingTask) => boolean;
  /** Removes the task from the pending set. */
  readonly take: (line: Line, task: PendingTask) => void;
}

/** The lines of one queue at one priority. */
interface QueueCandidate {
  readonly queue: string;
  /** A line is removed once it has nothing more to start in this round. */
  readonly lines: Set<Line>;
  /** The queue's virtual time, as in stride scheduling. The lowest goes first. */
  pass: number;
  /** The sequence of its next task, which breaks ties between equal shares. */
  firstSequence: number;
}

interface Choice {
  readonly level: PriorityLevel;
  readonly candidate: QueueCandidate;
  readonly line: Line;
  readonly task: PendingTask;
}

export class SchedulingRound {
  readonly #parts: SchedulingRoundParts;
  /** Levels that may still start a task, the highest last. */
  readonly #levels: PriorityLevel[];
  /** Levels that may still have a runnable aged task. */
  #agedLevels: readonly PriorityLevel[];
  /** The queues that may still start a task, by priority. */
  readonly #candidates: (MinHeap<QueueCandidate> | undefined)[] = [];
  #opensAtMs = Infinity;
  readonly #overdue: string[] = [];

  constructor(parts: SchedulingRoundParts) {
    this.#parts = parts;
    this.#levels = parts.levels.nonEmptyLevels();
    this.#agedLevels = parts.levels.agingMs > 0 ? this.#levels.slice(0, -1) : [];
  }

  /** When a queue or key that was skipped for its rate may start a task; Infinity if none was. */
  get opensAtMs(): number {
    return this.#opensAtMs;
  }

  /** Tasks that were next in line but past their deadline. The round has removed them. */
  get overdue(): readonly string[] {
    return this.#overdue;
  }

  /**
   * Takes the task that should run next. A round only consumes slots, so a line that is not `isRunnable` must stay
   * that way for the rest of the round.
   *
   * @param accept may reject the next task, which stays pending. Its line must then stop being `isRunnable`.
   */
  take(
    isRunnable: RunnablePredicate,
    accept?: (task: PendingTask) => boolean,
  ): PendingTask | undefined {
    for (let level = this.#levels.at(-1); level !== undefined; level = this.#levels.at(-1)) {
      const choice = this.#choose(level, isRunnable);
      if (choice === undefined) {
        this.#levels.pop();
        continue;
      }
      const next = this.#chooseAged(level, isRunnable) ?? choice;
      if (accept?.(next.task) !== false) return this.#start(next);
    }
    return undefined;
  }

  #choose(level: PriorityLevel, isRunnable: RunnablePredicate): Choice | undefined {
    const candidates = (this.#candidates[level.priority] ??= candidatesOf(level));
    for (let next = candidates.first(); next !== undefined; next = candidates.first()) {
      if (this.#overdue.length >= MAX_OVERDUE) return undefined;
      const choice = this.#chooseInQueue(level, next, isRunnable);
      if (choice === undefined) candidates.removeFirst();
      else if (isOverdue(choice.task, this.#parts.nowMs)) {
        this.#parts.take(choice.line, choice.task);
        this.#overdue.push(choice.task.id);
      } else if (
        this.#parts.gate.isDebounceHeld(choice.task) ||
        this.#parts.isWithheld(choice.task)
      ) {
        // It must not block its line. It is read from Redis again when the hold ends.
        this.#parts.take(choice.line, choice.task);
      } else return choice;
    }
    return undefined;
  }

  /** The oldest runnable task of the key that has waited longest for its turn. */
  #chooseInQueue(
    level: PriorityLevel,
    candidate: QueueCandidate,
    isRunnable: RunnablePredicate,
  ): Choice | undefined {
    let next: Flow | undefined;
    for (const line of candidate.lines) {
      const flow = this.#nextFlow(line, isRunnable);
      if (flow === undefined) candidate.lines.delete(line);
      else if (next === undefined || flow.ticket < next.ticket) next = flow;
    }
    if (next === undefined) return undefined;
    let choice: Choice | undefined;
    for (const line of candidate.lines) {
      const task = line.firstOf(next.key);
      if (task === undefined || (choice !== undefined && placeOf(task) > placeOf(choice.task)))
        continue;
      choice = { level, candidate, line, task };
    }
    return choice;
  }

  /** Aging picks only the priority. The usual order applies within it, so shares are not disturbed. */
  #chooseAged(top: PriorityLevel, isRunnable: RunnablePredicate): Choice | undefined {
    if (this.#agedLevels.length === 0) return undefined;
    this.#agedLevels = this.#agedLevels.filter(
      (level) => level.priority < top.priority && this.#hasAged(level, isRunnable),
    );
    const level = this.#parts.levels.pickAgedLevel(this.#agedLevels);
    return level && this.#choose(level, isRunnable);
  }

  #hasAged({ byQueue }: PriorityLevel, isRunnable: RunnablePredicate): boolean {
    const agedAtMs = this.#parts.nowMs - this.#parts.levels.agingMs;
    for (const lines of byQueue.values()) {
      for (const line of lines) {
        const task = this.#nextFlow(line, isRunnable)?.tasks.first();
        if (task !== undefined && task.runAtMs <= agedAtMs) return true;
      }
    }
    return false;
  }

  #nextFlow(line: Line, isRunnable: RunnablePredicate): Flow | undefined {
    if (!this.#isOpen(line) || !isRunnable(line)) return undefined;
    const flow = line.nextFlow(this.#parts.nowMs);
    this.#opensAtMs = Math.min(this.#opensAtMs, line.wakesAtMs);
    return flow;
  }

  #start({ level, candidate, line, task }: Choice): PendingTask {
    const { levels, gate, nowMs, take } = this.#parts;
    const { queue, lines } = candidate;
    take(line, task);
    levels.countStart(level, this.#agedLevels);
    // A key gets one turn, however many types it uses.
    for (const queueLine of lines) queueLine.endTurn(keyOf(task), queueLine === line);
    gate.recordStart(task, nowMs);
    level.share.recordTurn(queue, gate.weightOf(queue));
    candidate.pass = level.share.passOf(queue);
    candidate.firstSequence = firstSequence(lines);
    this.#candidates[level.priority]?.fixFirst();
    return task;
  }

  #isOpen({ queue, type }: Line): boolean {
    const opensAtMs = this.#parts.gate.opensAtMs(queue, type);
    if (opensAtMs <= this.#parts.nowMs) return true;
    this.#opensAtMs = Math.min(this.#opensAtMs, opensAtMs);
    return false;
  }
}

function candidatesOf({ byQueue, share }: PriorityLevel): MinHeap<QueueCandidate> {
  const candidates = Array.from(byQueue, ([queue, lines]) => ({
    queue,
    lines: new Set(lines),
    pass: share.passOf(queue),
    firstSequence: firstSequence(lines),
  }));
  return new MinHeap(candidates, isBefore);
}

function isBefore(a: QueueCandidate, b: QueueCandidate): boolean {
  return a.pass === b.pass ? a.firstSequence < b.firstSequence : a.pass < b.pass;
}

function firstSequence(lines: Iterable<Line>): number {
  let first = Infinity;
  for (const line of lines) first = Math.min(first, line.firstSequence);
  return first;
}
