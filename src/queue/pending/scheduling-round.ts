// One round of scheduling, which picks the tasks for one log entry. The order is: the highest priority first;
// within a priority, queues by weight; within a queue, keys in round robin; within a key, the oldest task.
// Anything that cannot start now is skipped. Of the tasks that use named limits, limited-lines.ts picks the one that
// competes in its queue.
import type { QueueGates } from "../controls/queue-gates.js";
import { keyOf } from "../task/backlog-query.js";
import { isOverdue } from "../state/assignment-rules.js";
import { type PendingTask, placeOf } from "../task/pending-task.js";
import type { Flow } from "./round-robin.js";
import type { Line } from "./line.js";
import type { LimitClaims } from "./limit-claims.js";
import { LimitedLines, type Turn } from "./limited-lines.js";
import type { PriorityLevel, PriorityLevels } from "./priority-levels.js";
import type { QueueCandidate } from "./queue-order.js";

/** Maximum overdue tasks that one round removes. They go into one entry, and the round ends at this limit. */
const MAX_OVERDUE = 1_000;

/** Whether a node with a free slot can run the tasks of a line. */
export type RunnablePredicate = (line: Pick<Line, "queue" | "type" | "requires">) => boolean;

export interface SchedulingRoundParts {
  readonly levels: PriorityLevels;
  readonly claims: LimitClaims;
  readonly gate: QueueGates;
  readonly nowMs: number;
  readonly isWithheld: (task: PendingTask) => boolean;
  /** Removes the task from the pending set. */
  readonly take: (line: Line, task: PendingTask) => void;
}

interface Choice extends Turn {
  readonly level: PriorityLevel;
  /** Undefined if the task uses named limits. */
  readonly candidate: QueueCandidate | undefined;
}

export class SchedulingRound {
  readonly #parts: SchedulingRoundParts;
  /** Levels that may still start a task, the highest last. */
  readonly #levels: PriorityLevel[];
  /** Levels that may still have a runnable aged task. */
  #agedLevels: readonly PriorityLevel[];
  /** By priority. */
  readonly #limitedLines: (LimitedLines | undefined)[] = [];
  #opensAtMs = Infinity;
  readonly #overdue: string[] = [];

  constructor(parts: SchedulingRoundParts) {
    this.#parts = parts;
    this.#levels = parts.levels.nonEmptyLevels();
    for (const { queues } of this.#levels) queues.startRound();
    this.#agedLevels = parts.levels.agingMs > 0 ? this.#levels.slice(0, -1) : [];
  }

  /** When a queue, key or named limit that was skipped for its rate may start a task; Infinity if none was. */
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
   * @param hasCapacity whether any other task could start after a rejection. Default: yes.
   */
  take(
    isRunnable: RunnablePredicate,
    accept?: (task: PendingTask) => boolean,
    hasCapacity?: () => boolean,
  ): PendingTask | undefined {
    for (let level = this.#levels.at(-1); level !== undefined; level = this.#levels.at(-1)) {
      const choice = this.#choose(level, isRunnable);
      if (choice === undefined) {
        this.#levels.pop();
        continue;
      }
      const next = this.#chooseAged(level, isRunnable) ?? choice;
      if (accept?.(next.task) !== false) return this.#start(next);
      if (hasCapacity?.() === false) break;
    }
    return undefined;
  }

  #choose(level: PriorityLevel, isRunnable: RunnablePredicate): Choice | undefined {
    while (this.#overdue.length < MAX_OVERDUE) {
      const choice = earlierOf(
        this.#chooseUnlimited(level, isRunnable),
        this.#chooseLimited(level, isRunnable),
      );
      if (choice === undefined) return undefined;
      if (isOverdue(choice.task, this.#parts.nowMs)) {
        this.#remove(choice);
        this.#overdue.push(choice.task.id);
      } else if (
        this.#parts.gate.isDebounceHeld(choice.task) ||
        this.#parts.isWithheld(choice.task)
      ) {
        // It must not block its line. It is read from Redis again when the hold ends.
        this.#remove(choice);
      } else return choice;
    }
    return undefined;
  }

  #limitedLinesOf(level: PriorityLevel): LimitedLines {
    return (this.#limitedLines[level.priority] ??= new LimitedLines([...level.limited]));
  }

  #chooseUnlimited(level: PriorityLevel, isRunnable: RunnablePredicate): Choice | undefined {
    const { queues } = level;
    for (let next = queues.first(); next !== undefined; next = queues.first()) {
      const choice = this.#chooseInQueue(level, next, isRunnable);
      if (choice !== undefined) return choice;
      queues.skipFirst();
    }
    return undefined;
  }

  #chooseLimited(level: PriorityLevel, isRunnable: RunnablePredicate): Choice | undefined {
    const { claims, nowMs } = this.#parts;
    const turn = this.#limitedLinesOf(level).next(
      (line) => this.#nextFlow(line, isRunnable),
      ({ line, task }) => this.#isDue(claims.offer(line, task, nowMs)),
    );
    return turn && { ...turn, level, candidate: undefined };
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
      choice = { level, candidate, line, flow: next, task };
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
    const { claims, levels, nowMs } = this.#parts;
    const agedAtMs = nowMs - levels.agingMs;
    for (const lines of byQueue.values()) {
      for (const line of lines) {
        const task = this.#nextFlow(line, isRunnable)?.tasks.first();
        if (task !== undefined && task.runAtMs <= agedAtMs && claims.hasTurn(task, nowMs))
          return true;
      }
    }
    return false;
  }

  #nextFlow(line: Line, isRunnable: RunnablePredicate): Flow | undefined {
    const isOpen = this.#isDue(this.#parts.gate.opensAtMs(line.queue, line.type));
    if (!isOpen || !isRunnable(line)) return undefined;
    const flow = line.nextFlow(this.#parts.nowMs);
    this.#opensAtMs = Math.min(this.#opensAtMs, line.wakesAtMs);
    return flow;
  }

  #start(choice: Choice): PendingTask {
    const { levels, gate, nowMs } = this.#parts;
    const { level, candidate, flow, task } = choice;
    const { queue } = task;
    this.#remove(choice);
    levels.countStart(level, this.#agedLevels);
    flow.startsInTurn += 1;
    if (flow.state !== "ready" || flow.startsInTurn >= gate.keyWeightOf(queue, flow.key))
      this.#endTurn(choice);
    gate.recordStart(task, nowMs);
    level.share.recordTurn(queue, gate.weightOf(queue));
    if (candidate !== undefined) level.queues.requeue(candidate);
    return task;
  }

  #remove({ line, task }: Choice): void {
    this.#parts.claims.release(line);
    this.#parts.take(line, task);
  }

  /** A key gets one turn, however many types it uses. The line that has started its task goes last. */
  #endTurn({ level, candidate, line, task }: Choice): void {
    const key = keyOf(task);
    const lines = candidate?.lines ?? this.#limitedLinesOf(level).sharingTurn(line, key);
    for (const other of lines)
      if (other !== line && !this.#parts.claims.isHeldBy(other)) other.endTurn(key, false);
    line.endTurn(key, true);
  }

  #isDue(opensAtMs: number): boolean {
    if (opensAtMs <= this.#parts.nowMs) return true;
    this.#opensAtMs = Math.min(this.#opensAtMs, opensAtMs);
    return false;
  }
}

/** Compares two choices of one priority in the usual order: by queue, then by key, then by age. */
function earlierOf(a: Choice | undefined, b: Choice | undefined): Choice | undefined {
  if (a === undefined || b === undefined) return a ?? b;
  const { share } = a.level;
  const byQueue = share.passOf(a.task.queue) - share.passOf(b.task.queue);
  const areRivalKeys = a.task.queue === b.task.queue && a.flow.key !== b.flow.key;
  const byKey = areRivalKeys ? a.flow.ticket - b.flow.ticket : 0;
  return (byQueue || byKey || a.task.sequence - b.task.sequence) < 0 ? a : b;
}
