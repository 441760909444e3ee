// Decides when a task may take its named limits. It takes all of them or none, so two kinds of task could wait forever:
// one with a large amount, while small ones use up the room as it frees, and one with two busy limits that are never
// open together. Such a task claims its limits once its turn has come on each. Other tasks then leave it a slot and
// its amount, and use the rest.
//
// A task claims nothing while one of its limits stays closed, so that limit holds back only its own users. Claims only
// order the starts. A new leader begins without them, and still keeps every limit.
import type { LimitUse } from "../../gen/mesh/v1/task.js";
import type { QueueGates } from "../controls/queue-gates.js";
import type { PendingTask } from "../task/pending-task.js";
import type { Line } from "./line.js";

interface Claim {
  readonly line: Line;
  readonly task: PendingTask;
  readonly amount: number;
}

export class LimitClaims {
  readonly #gate: QueueGates;
  /** By the name of the limit. A task claims all of its limits together, so claims cannot deadlock. */
  readonly #claims = new Map<string, Claim>();
  /** The limits on which a task has had a turn that it could not use. */
  readonly #missedTurns = new WeakMap<PendingTask, Set<string>>();

  constructor(gate: QueueGates) {
    this.#gate = gate;
  }

  /** Whether the line's first task has claimed its limits. */
  isHeldBy(line: Line): boolean {
    return this.#claims.get(line.uses?.items[0]?.name ?? "")?.line === line;
  }

  /** Drops the claims of tasks that have started, or that now wait for something else. */
  keepOnly(isFirst: (line: Line, task: PendingTask) => boolean, nowMs: number): void {
    for (const { line, task } of this.#claims.values())
      if (!isFirst(line, task) || this.#isBlocked(task, nowMs)) this.release(line);
  }

  release(line: Line): void {
    if (this.isHeldBy(line))
      for (const { name } of line.uses?.items ?? []) this.#claims.delete(name);
  }

  /** Whether each of the task's limits would start some task now. It may still lack room for this one. */
  hasTurn(task: PendingTask, nowMs: number): boolean {
    return usesOf(task).every(({ name }) => this.#gate.limitOpensAtMs(name) <= nowMs);
  }

  /**
   * Offers a start to the line's first task, after all tasks with an earlier turn have declined.
   *
   * @returns the earliest time at which it can start; Infinity if that is not before another task starts or ends
   */
  offer(line: Line, task: PendingTask, nowMs: number): number {
    if (this.#opensAtMs(task) > nowMs && this.#recordMissedTurn(task, nowMs))
      for (const { name, amount } of usesOf(task)) this.#claims.set(name, { line, task, amount });
    return this.#opensAtMs(task);
  }

  #opensAtMs(task: PendingTask): number {
    const gate = this.#gate;
    let atMs = 0;
    for (const { name, amount } of usesOf(task)) {
      const claim = this.#claims.get(name);
      // The holder has already waited for the spacing of the rate.
      if (claim?.task === task) atMs = Math.max(atMs, gate.limitFitsAtMs(name, amount));
      else
        atMs = Math.max(atMs, gate.limitOpensAtMs(name), gate.limitFitsAtMs(name, amount, claim));
    }
    return atMs;
  }

  /** Returns whether the task may now claim its limits. */
  #recordMissedTurn(task: PendingTask, nowMs: number): boolean {
    const uses = usesOf(task);
    const open = uses.filter(({ name }) => this.#gate.limitOpensAtMs(name) <= nowMs);
    if (open.length === 0) return false;
    const missed = this.#missedTurns.get(task) ?? new Set();
    for (const { name } of open) missed.add(name);
    this.#missedTurns.set(task, missed);
    const isFree = uses.every(({ name }) => !this.#claims.has(name));
    return missed.size === uses.length && isFree && !this.#isBlocked(task, nowMs);
  }

  #isBlocked(task: PendingTask, nowMs: number): boolean {
    return usesOf(task).some(({ name }) => this.#gate.limitBlockedUntilMs(name) > nowMs);
  }
}

function usesOf({ uses }: PendingTask): readonly LimitUse[] {
  return uses?.items ?? [];
}
