// Predicts the numbers that transactions take from a queue's counter, so that a numbered task can be acknowledged and
// assigned without Redis's verdict. A number is predicted only if it is certain:
// - Redis has reported the counter's value, that it does not expire, and that the next task IDs are free.
// - Since then, only plain additions have used the counter or those IDs.
// - The call is not a resend, which Redis would skip.
import { NUMBERED_PREFIX_LENGTH } from "../../../contract/input/transaction-limits.js";
import type { LoggedTransaction, TransactCommand } from "../../../gen/mesh/v1/command.js";
import type { TaskDefinition } from "../../../gen/mesh/v1/task.js";
import type { Change } from "../../../gen/mesh/v1/transaction.js";

/** How many IDs Redis checks at a time. It doubles for as long as nothing disturbs the counter. */
const LOOK_AHEAD = { min: 8, max: 512 };
/** Forgetting a counter only makes its next addition wait for Redis. */
const MAX_TRACKED = 10_000;

/** A transaction that only increments one counter, submits a pending task for each number, and publishes. */
export interface PlainAddition {
  readonly key: string;
  readonly prefix: string;
  readonly tasks: readonly { readonly definition: TaskDefinition; readonly rank: number }[];
}

/** The counts are numbers taken since the leader began to track the counter. */
interface Counter extends Pick<PlainAddition, "key" | "prefix"> {
  /** The counter's value at that point. Valid once `confirmedCount` is above 0. */
  start: number;
  takenCount: number;
  /** How far Redis was asked to check IDs, and how far it has found them free. */
  requestedCount: number;
  confirmedCount: number;
  lookAhead: number;
}

interface Check {
  readonly counter: Counter;
  readonly takenCount: number;
  readonly lookAhead: number;
}

export function plainAdditionOf(
  { queue, conditions, ending, changes }: LoggedTransaction,
  atMs: number,
): PlainAddition | undefined {
  if (conditions.length > 0 || ending !== undefined) return undefined;
  const steps = changes.filter(({ kind }) => kind?.$case !== "publish");
  const tasks = [];
  let [key, prefix] = ["", ""];
  for (let position = 0; position < steps.length; position += 2) {
    const [increment, submit] = [steps[position]?.kind, steps[position + 1]?.kind];
    if (increment?.$case !== "increment" || submit?.$case !== "submit") return undefined;
    const { task, numbered, rank, placement, parentage } = submit.value;
    if (task?.$case !== "definition" || !numbered || placement || parentage) return undefined;
    const definition = task.value;
    key ||= increment.value.key;
    prefix ||= prefixOf(definition.id);
    const isPlain =
      (increment.value.queue || queue) === queue &&
      increment.value.key === key &&
      (increment.value.amount || 1) === 1 &&
      definition.id.startsWith(prefix) &&
      definition.uniqueKey === "" &&
      definition.runAtMs <= atMs;
    if (!isPlain) return undefined;
    tasks.push({ definition, rank });
  }
  return tasks.length > 0 ? { key, prefix, tasks } : undefined;
}

export class JobNumbers {
  /** A counter is valid while it is in both maps. */
  readonly #byQueue = new Map<string, Counter>();
  readonly #byPrefix = new Map<string, Counter>();
  /** The checks that Redis has not reported yet, by entry, in log order. */
  readonly #checks = new Map<number, Check[]>();

  /**
   * Records a call that enters the entry at `index`, and sets `lookAhead` in the transactions that need a check.
   * @param additions one for each transaction
   * @param isNew whether the call is certainly not a resend
   * @returns for each transaction, the counter's value before it, if its numbers are certain
   */
  take(
    command: TransactCommand,
    additions: readonly (PlainAddition | undefined)[],
    index: number,
    isNew: boolean,
  ): (number | undefined)[] {
    const lastUses = new Map<string, readonly [Counter, LoggedTransaction]>();
    const values = command.transactions.map((transaction, position) => {
      const { queue, changes } = transaction;
      const addition = additions[position];
      if (addition === undefined || !isNew) this.#forgetUsedBy(changes, queue);
      if (addition === undefined) return undefined;
      const counter = this.#counterOf(queue, addition);
      const value = counter.start + counter.takenCount;
      counter.takenCount += addition.tasks.length;
      // Redis reports the checks in the order of their transactions.
      lastUses.delete(queue);
      lastUses.set(queue, [counter, transaction]);
      return counter.takenCount <= counter.confirmedCount ? value : undefined;
    });
    for (const [counter, transaction] of lastUses.values()) {
      const { takenCount, lookAhead } = counter;
      if (counter.requestedCount - takenCount > lookAhead / 4) continue;
      transaction.lookAhead = lookAhead;
      counter.requestedCount = takenCount + lookAhead;
      counter.lookAhead = Math.min(2 * lookAhead, LOOK_AHEAD.max);
      const check = { counter, takenCount, lookAhead };
      this.#checks.set(index, [...(this.#checks.get(index) ?? []), check]);
    }
    return values;
  }

  /** @param values for each check of the entry, the counter's value, or 0 if the check failed */
  confirm(index: number, values: readonly number[]): void {
    for (const [position, check] of (this.#checks.get(index) ?? []).entries()) {
      const value = values[position] ?? 0;
      if (value === 0) continue;
      check.counter.start = value - check.takenCount;
      check.counter.confirmedCount = check.takenCount + check.lookAhead;
    }
  }

  redisReached(redisIndex: number): void {
    for (const index of this.#checks.keys()) {
      if (index > redisIndex) break;
      this.#checks.delete(index);
    }
  }

  /** Call for a task that is submitted in another way, because it may take an ID that was free. */
  forgetId(taskId: string): void {
    if (this.#byPrefix.size > 0) this.#byPrefix.delete(prefixOf(taskId));
  }

  forgetAll(): void {
    this.#byQueue.clear();
    this.#byPrefix.clear();
  }

  #forgetUsedBy(changes: readonly Change[], ownQueue: string): void {
    for (const { kind } of changes) {
      if (kind?.$case === "branch") this.#forgetUsedBy(kind.value.changes, ownQueue);
      else if (kind?.$case === "submit") this.forgetId(kind.value.task?.value.id ?? "");
      else if (kind?.$case === "increment" || kind?.$case === "set") {
        const variable = kind.$case === "set" ? kind.value.variable : kind.value;
        const queue = variable?.queue || ownQueue;
        if (this.#byQueue.get(queue)?.key === variable?.key) this.#byQueue.delete(queue);
      }
    }
  }

  #counterOf(queue: string, { key, prefix }: PlainAddition): Counter {
    const known = this.#byQueue.get(queue);
    if (known?.key === key && this.#byPrefix.get(prefix) === known) return known;
    if (Math.max(this.#byQueue.size, this.#byPrefix.size) >= MAX_TRACKED) this.forgetAll();
    const counts = { takenCount: 0, requestedCount: 0, confirmedCount: 0 };
    const counter = { key, prefix, start: 0, lookAhead: LOOK_AHEAD.min, ...counts };
    this.#byQueue.set(queue, counter);
    this.#byPrefix.set(prefix, counter);
    return counter;
  }
}

export function prefixOf(taskId: string): string {
  return taskId.slice(0, NUMBERED_PREFIX_LENGTH);
}
