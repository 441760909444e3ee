// The order of starts: the highest priority first; within a priority, queues by weight; within a queue,
// keys in turn; within a key, the oldest task. Anything that cannot start now is skipped.
import { FairShare, type QueueGate } from "../controls/queue-gates.js";
import { keyOf } from "../task/backlog-query.js";
import { MAX_PRIORITY } from "../../contract/input/define-task.js";
import { isOverdue, type PendingTask } from "../task/pending-task.js";
import type { Flow } from "./flow.js";
import { HeadHeap } from "./head-heap.js";
import type { Line } from "./line.js";

/** Maximum overdue tasks that one turn removes. They go into one entry, and the turn ends at this limit. */
const MAX_OVERDUE = 1_000;
/** Of this many starts that an aged task of a lower priority could take, its priority gets one. */
const AGED_START_INTERVAL = 10;

/** Whether a node with a free slot can run the tasks of a line. */
export type Runnable = (line: Pick<Line, "queue" | "type" | "requires">) => boolean;

/** The lines of one priority. */
interface Tier {
  readonly priority: number;
  readonly byQueue: Map<string, Set<Line>>;
  readonly share: FairShare;
  /** Starts that have bypassed its aged tasks since it last got the aged share. */
  bypassed: number;
}

/** The state that outlives a turn. */
export class Tiers {
  readonly #tiers: readonly Tier[] = Array.from({ length: MAX_PRIORITY + 1 }, (_, priority) => ({
    priority,
    byQueue: new Map(),
    share: new FairShare(),
    bypassed: 0,
  }));
  #bypassingStarts = 0;

  constructor(readonly agingMs: number) {}

  add(line: Line): void {
    const byQueue = this.#tiers[line.priority]?.byQueue;
    byQueue?.set(line.queue, (byQueue.get(line.queue) ?? new Set<Line>()).add(line));
  }

  delete(line: Line): void {
    const byQueue = this.#tiers[line.priority]?.byQueue;
    const lines = byQueue?.get(line.queue);
    lines?.delete(line);
    if (lines?.size === 0) byQueue?.delete(line.queue);
  }

  linesOf(queue: string): Line[] {
    const all: Line[] = [];
    for (const { byQueue } of this.#tiers)
      for (const line of byQueue.get(queue) ?? []) all.push(line);
    return all;
  }

  /** The tiers that have lines, by ascending priority. */
  occupied(): Tier[] {
    return this.#tiers.filter(({ byQueue }) => byQueue.size > 0);
  }

  /** Which of the `aged` tiers gets the next start, if any. */
  agedWinner(aged: readonly Tier[]): Tier | undefined {
    if (aged.length === 0 || this.#bypassingStarts < AGED_START_INTERVAL - 1) return undefined;
    return aged.reduce((a, b) => (a.bypassed > b.bypassed ? a : b));
  }

  /** `started` got a start that the `aged` tiers could have taken. */
  countStart(started: Tier, aged: readonly Tier[]): void {
    if (aged.length === 0) return;
    for (const tier of aged) tier.bypassed = tier === started ? 0 : tier.bypassed + 1;
    this.#bypassingStarts = aged.includes(started) ? 0 : this.#bypassingStarts + 1;
  }
}

export interface PendingTurnParts {
  readonly tiers: Tiers;
  readonly gate: QueueGate;
  readonly nowMs: number;
  /** The task is no longer pending. */
  readonly take: (line: Line, task: PendingTask) => void;
}

/** The lines of one queue at one priority. */
interface Contender {
  readonly queue: string;
  /** A line is removed once it has nothing more to start in this turn. */
  readonly lines: Set<Line>;
  pass: number;
  /** The sequence of its next task, which breaks ties between equal shares. */
  first: number;
}

interface Choice {
  readonly tier: Tier;
  readonly contender: Contender;
  readonly line: Line;
  readonly task: PendingTask;
}

export class PendingTurn {
  readonly #parts: PendingTurnParts;
  /** Tiers that may still start a task, the highest last. */
  readonly #tiers: Tier[];
  /** Tiers that may still have a runnable aged task. */
  #aged: readonly Tier[];
  /** By priority. */
  readonly #contenders: (HeadHeap<Contender> | undefined)[] = [];
  #opensAtMs = Infinity;
  readonly #overdue: string[] = [];

  constructor(parts: PendingTurnParts) {
    this.#parts = parts;
    this.#tiers = parts.tiers.occupied();
    this.#aged = parts.tiers.agingMs > 0 ? this.#tiers.slice(0, -1) : [];
  }

  /** When a queue or key that was skipped for its rate may start a task; Infinity if none was. */
  get opensAtMs(): number {
    return this.#opensAtMs;
  }

  /** Tasks that were next in line but past their deadline. The turn has removed them. */
  get overdue(): readonly string[] {
    return this.#overdue;
  }

  /**
   * Takes the task that should run next. A turn only consumes slots, so a line that is not `runnable` must stay
   * that way for the rest of the turn.
   *
   * @param accept may reject the next task, which stays pending. Its line must then stop being `runnable`.
   */
  take(runnable: Runnable, accept?: (task: PendingTask) => boolean): PendingTask | undefined {
    for (let tier = this.#tiers.at(-1); tier !== undefined; tier = this.#tiers.at(-1)) {
      const choice = this.#choose(tier, runnable);
      if (choice === undefined) {
        this.#tiers.pop();
        continue;
      }
      const next = this.#chooseAged(tier, runnable) ?? choice;
      if (accept?.(next.task) !== false) return this.#start(next);
    }
    return undefined;
  }

  #choose(tier: Tier, runnable: Runnable): Choice | undefined {
    const contenders = (this.#contenders[tier.priority] ??= gather(tier));
    for (let next = contenders.first(); next !== undefined; next = contenders.first()) {
      if (this.#overdue.length >= MAX_OVERDUE) return undefined;
      const choice = this.#isOpen(next.queue) ? this.#chooseIn(tier, next, runnable) : undefined;
      if (choice === undefined) contenders.removeFirst();
      else if (isOverdue(choice.task, this.#parts.nowMs)) {
        this.#parts.take(choice.line, choice.task);
        this.#overdue.push(choice.task.id);
      } else return choice;
    }
    return undefined;
  }

  /** The oldest runnable task of the key that has waited longest for its turn. */
  #chooseIn(tier: Tier, contender: Contender, runnable: Runnable): Choice | undefined {
    let next: Flow | undefined;
    for (const line of contender.lines) {
      const flow = this.#nextFlow(line, runnable);
      if (flow === undefined) contender.lines.delete(line);
      else if (next === undefined || flow.ticket < next.ticket) next = flow;
    }
    if (next === undefined) return undefined;
    let choice: Choice | undefined;
    for (const line of contender.lines) {
      const task = line.firstOf(next.key);
      if (task === undefined || task.sequence > (choice?.task.sequence ?? Infinity)) continue;
      choice = { tier, contender, line, task };
    }
    return choice;
  }

  /** Aging picks only the priority. The usual order applies within it, so shares are not disturbed. */
  #chooseAged(top: Tier, runnable: Runnable): Choice | undefined {
    if (this.#aged.length === 0) return undefined;
    this.#aged = this.#aged.filter(
      (tier) => tier.priority < top.priority && this.#hasAged(tier, runnable),
    );
    const tier = this.#parts.tiers.agedWinner(this.#aged);
    return tier && this.#choose(tier, runnable);
  }

  #hasAged({ byQueue }: Tier, runnable: Runnable): boolean {
    const agedAtMs = this.#parts.nowMs - this.#parts.tiers.agingMs;
    for (const [queue, lines] of byQueue) {
      if (!this.#isOpen(queue)) continue;
      for (const line of lines) {
        const task = this.#nextFlow(line, runnable)?.tasks.first();
        if (task !== undefined && task.runAtMs <= agedAtMs) return true;
      }
    }
    return false;
  }

  #nextFlow(line: Line, runnable: Runnable): Flow | undefined {
    if (!runnable(line)) return undefined;
    const flow = line.nextFlow(this.#parts.nowMs);
    this.#opensAtMs = Math.min(this.#opensAtMs, line.wakesAtMs);
    return flow;
  }

  #start({ tier, contender, line, task }: Choice): PendingTask {
    const { tiers, gate, nowMs, take } = this.#parts;
    const { queue, lines } = contender;
    take(line, task);
    tiers.countStart(tier, this.#aged);
    // A key gets one turn, however many types it uses.
    for (const each of lines) each.endTurn(keyOf(task), each === line);
    gate.started(queue, nowMs, task.concurrencyKey);
    tier.share.served(queue, gate.weightOf(queue));
    contender.pass = tier.share.passOf(queue);
    contender.first = firstSequence(lines);
    this.#contenders[tier.priority]?.firstFellBack();
    return task;
  }

  #isOpen(queue: string): boolean {
    const opensAtMs = this.#parts.gate.opensAtMs(queue);
    if (opensAtMs <= this.#parts.nowMs) return true;
    this.#opensAtMs = Math.min(this.#opensAtMs, opensAtMs);
    return false;
  }
}

function gather({ byQueue, share }: Tier): HeadHeap<Contender> {
  const contenders = Array.from(byQueue, ([queue, lines]) => ({
    queue,
    lines: new Set(lines),
    pass: share.passOf(queue),
    first: firstSequence(lines),
  }));
  return new HeadHeap(contenders, isBefore);
}

function isBefore(a: Contender, b: Contender): boolean {
  return a.pass === b.pass ? a.first < b.first : a.pass < b.pass;
}

function firstSequence(lines: Iterable<Line>): number {
  let first = Infinity;
  for (const line of lines) first = Math.min(first, line.firstSequence);
  return first;
}
